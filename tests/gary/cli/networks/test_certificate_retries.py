"""The script in the file of ``gary https`` that makes Traefik retry certificates."""

import subprocess
from itertools import pairwise

import yaml

from gary.cli.networks.https_file import ProxyOptions, compose_file

FAILURE = 'ERR Unable to obtain ACME certificate for domains error="no record" domains=["{}"] routerName=a\n'


def retries(directory, log="", quarter_hours=0, new_failure_at=-1):
    """Run the script with a virtual clock, and return the quarter hours at which it has changed the configuration."""
    script = yaml.safe_load(compose_file(ProxyOptions()))
    clock = f"""
        sleep() {{
            now=$((now + $1 / 900))
            [ $now != {new_failure_at} ] || : > new-failure
            [ $now -le {quarter_hours} ]
        }}
        date() {{ echo $now >&2; }}
        now=0; mkdir -p retry
    """
    command = ["sh", "-c", clock + script["configs"]["retry"]["content"].replace("$$", "$")]
    done = subprocess.run(command, cwd=directory, input=log, capture_output=True, text=True, check=True)
    assert done.stdout == log
    return [*map(int, done.stderr.split())]


def test_the_pause_grows_to_a_day_and_starts_again_after_a_new_failure(tmp_path):
    times = retries(tmp_path, quarter_hours=340, new_failure_at=330)
    assert [after - before for before, after in pairwise([0, *times])] == [1, 2, 4, 8, 16, 32, 64, 96, 96, 11, 2, 4]


def test_only_the_first_failure_of_a_name_is_new(tmp_path, monkeypatch):
    (tmp_path / "touch").write_text('#!/bin/sh\necho "$1" >> touched\n')
    (tmp_path / "touch").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    retries(tmp_path, "GET /?domains=c\n" + "".join(map(FAILURE.format, "aaba")))
    assert (tmp_path / "touched").read_text().split() == ["new-failure"] * 2
