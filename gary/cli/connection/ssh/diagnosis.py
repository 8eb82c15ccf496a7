"""Find out why no agent answers on a host to which ``ssh`` has logged in.

``sshd`` reports "open failed" for every cause, so a script on the host looks at the socket.
"""

from __future__ import annotations

from typing import Final

from gary.cli.connection.ssh.addresses import STANDARD_SOCKETS, SshAddress
from gary.cli.connection.ssh.tunnel import Tunnel
from gary.cli.exit_codes import AgentUnreachable
from gary.text.shell_commands import shell_command

# /proc/net/unix shows a socket to every user, also if its directory does not.
_SCRIPT: Final = """
[ -r /proc/net/unix ] || exit
denied=
for path; do
    if sed 's/.* //' /proc/net/unix | grep -qFx -e "$path" -e "$(readlink -m "$path")"; then
        [ -w "$path" ] && echo "gary-socket usable $path" && exit
        denied=${denied:-"denied $path $(id -un) $(stat -Lc %G "$path" 2>/dev/null)"}
    fi
done
echo "gary-socket ${denied:-missing}"
"""
_ALLOW_FORWARDING: Final = (
    "in the host's sshd_config, AllowStreamLocalForwarding and AllowTcpForwarding must be 'yes' or 'local', and "
    "DisableForwarding must be off; a key with 'restrict' in authorized_keys also needs 'port-forwarding'"
)


def unforwarded_socket(tunnel: Tunnel) -> str:
    """For a tunnel in which the host has closed all connections, return the socket that the user can open there.

    Raises ``AgentUnreachable`` with the cause if there is none.
    """
    output = tunnel.run_script(shell_command("set -- {}", tunnel.address.sockets) + _SCRIPT)
    # The user's shell may print other lines when it starts.
    found = next((line.split()[1:] for line in output.splitlines() if line.startswith("gary-socket ")), [])
    if found[:1] == ["usable"] and found[-1] in tunnel.sockets:
        return found[-1]
    raise _no_agent_error(tunnel.address, found)


def no_forwarding_error(address: SshAddress, path: str) -> AgentUnreachable:
    cause = f"sshd does not allow forwarding to {path}, and python3 on the host cannot relay it"
    return AgentUnreachable(f"cannot connect to the agent at {address.written}: {cause}", _ALLOW_FORWARDING)


def _no_agent_error(address: SshAddress, found: list[str]) -> AgentUnreachable:
    failed, paths = f"cannot connect to the agent at {address.written}", " or ".join(address.sockets)
    match found:
        case ["denied", path, user, *group]:
            fix = "give the user access with the agent settings 'socket' and 'socket_group'"
            if path == STANDARD_SOCKETS[0]:
                name = group[0] if group and group[0] != "root" else "gary"
                fix = f"run this on the host: {shell_command('sudo usermod -aG {} {}', name, user)}"
            hint = f"log in as root, or {fix} (access to the socket gives all privileges of the agent)"
            return AgentUnreachable(f"{failed}: the user {user} has no permission for {path}", hint)
        case ["missing"]:
            hint = (
                "start the agent on the host (sudo systemctl start gary), or add the path of its socket to the "
                "address, as in ssh://node-1/srv/gary/agent.sock"
            )
            return AgentUnreachable(f"{failed}: no agent is listening on {paths}", hint)
    hint = f"check that the agent is running and that the user may open its socket; {_ALLOW_FORWARDING}"
    return AgentUnreachable(f"{failed}: sshd cannot open {paths}", hint)
