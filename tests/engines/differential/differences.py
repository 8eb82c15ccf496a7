"""The one table of Gary's differences from Compose and Swarm. ``make docs`` writes it to ``docs/differences.md``.

A row without ``excuses`` is a difference that no generated file shows.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tests.engines.differential import excuses
from tests.engines.differential.comparison import Mismatch


@dataclass(frozen=True)
class Row:
    subject: str
    in_gary: str
    reason: str = ""
    excuses: tuple[Callable[[Mismatch], bool], ...] = ()


CONTAINERS = (
    Row(
        "`restart`",
        "Without a policy, a container that crashes starts again, as with `on-failure`. A `restart_policy` without "
        "`condition` means `any`, and its `delay` and `window` apply.",
        "A crash should not need an operator. Compose ignores these keys of the specification.",
    ),
    Row(
        "reboots",
        'The servers that were running start again, in the order of `depends_on`, unless they have `restart: "no"`. '
        "A replica without data may start on another host.",
        "A cluster replaces the containers of a host that is down.",
        excuses=(excuses.start_after_a_boot,),
    ),
    Row(
        "moved replicas",
        "After a drain, a move or a failover, a replica has a new container, without the old one's files outside "
        "its volumes. A job that fills a disposable volume [runs "
        "again](operating/data.md#services-that-stay-together) on the new host.",
        "A container cannot change hosts.",
        excuses=(excuses.moved_replica, excuses.refilled_volume),
    ),
    Row(
        "finished programs",
        "`gary deploy` and `gary scale` do not run an unchanged program again once it [has "
        "finished](operating/jobs.md#containers-that-exit).",
        "A deploy is safe to repeat.",
        excuses=(excuses.finished_program,),
    ),
    Row(
        "`healthcheck`",
        "An unhealthy container [is restarted](reference/placement.md#restarts-and-health-checks), unless it has "
        '`restart: "no"`. Setting `interval`, `timeout` or `retries` to its default does not replace containers; run '
        "`gary restart APP --recreate` to apply it.",
        "An unhealthy replica gets no traffic, so it would stay useless. An upgrade of Gary must restart nothing.",
    ),
    Row(
        "`docker stop`",
        "With `restart: always`, the container [stays "
        "stopped](operating/containers.md#stop-a-container-with-docker) when only Docker restarts. Without a "
        "policy, a reboot starts it.",
        "Gary restarts containers itself, by what a host has promised to run.",
    ),
    Row(
        "`depends_on`",
        "It also applies to updates, and for up to 60 s after a failover or a boot. A service that fails [while a "
        "dependency is down](reference/containers.md#when-a-dependency-is-down) starts again, even with `restart: "
        '"no"`.',
        "A dependency can be lost with its host.",
    ),
    Row(
        "`restart: true`, `links`",
        "When a deploy replaces the containers of a service, it also replaces those of such a dependent, instead of "
        "restarting them.",
        "The dependency's version is part of the dependent's, so that each host can tell whether its container is "
        "current.",
        excuses=(excuses.replaced_dependent,),
    ),
    Row(
        "`pre_start`",
        "A hook is a [job](operating/jobs.md). While it runs, the old version of a service without data keeps "
        "running. As in Compose 5.8, it [inherits](reference/compose.md#pre_start) most of the service's keys. It "
        "does not see the service's `tmpfs` or its image's volumes, and the service cannot list anonymous volumes. "
        "`gary start` after `docker stop` runs no hook.",
        "An update needs no downtime, so the new container does not exist yet.",
    ),
    Row(
        "`jobs`",
        "A schedule without `timezone` is in UTC, and a missed run begins [at most an hour "
        "late](reference/jobs.md#scheduled-jobs).",
        "The hosts may have different zones.",
    ),
    Row(
        "`post_start`, `pre_stop`",
        "`post_start` also runs after a crash or a reboot. If it fails or takes over two minutes, the container is "
        "killed and started again. `pre_stop` runs within `stop_grace_period`, and the container stops even if it "
        "fails.",
        "A failover or a drain cannot wait for a user.",
    ),
    Row(
        "`pull_policy`",
        "By default each deploy [resolves the tag again](reference/updates.md#tags-and-pull-policy), and all replicas "
        "run that image.",
        "Hosts may have different images under one tag.",
    ),
    Row(
        "`build`",
        "Each deploy builds the image, like `up --build`. If `image` is also set, Gary uses the registry only if "
        "the Dockerfile is missing or `pull_policy` is `always`.",
        "A deploy should run the code in the checkout.",
    ),
    Row(
        "`init`",
        "`false` is the same as omitting the key, so the engine's default applies.",
        "Stored deployments cannot tell them apart.",
    ),
    Row("labels", "Containers lack the `com.docker.compose` labels.", "Compose would take them for its own."),
)

HOSTS = (
    Row(
        "placement",
        "Services that share files, the host's ports or its namespaces [run on one "
        "host](operating/data.md#services-that-stay-together). Others may run on different hosts. If all such "
        "services have several replicas, they are paired by replica number.",
        "The rest of an application should survive the loss of a host.",
    ),
    Row(
        "volumes",
        "A service that writes to a local volume [stays on its node](operating/data.md), unless you "
        "[replicate](operating/replication.md) it. For more than one replica, it needs `share_data`.",
        "A volume exists on one host.",
    ),
    Row(
        "relative bind mounts",
        "`gary deploy` [uploads them](operating/data.md#relative-bind-mounts), without timestamps. So an edit "
        "arrives with the next deploy, which replaces the containers that mount the path.",
        "The hosts have no checkout.",
        excuses=(excuses.edited_upload,),
    ),
    Row(
        "written bind mounts",
        "Once a service has written to a relative path, your edits there are refused until the file "
        "[says whether it is code or data](operating/data.md#relative-bind-mounts).",
        "Your copy of a database must not be merged into the service's.",
    ),
    Row(
        "absolute bind mounts",
        "A missing path is created [only once](operating/data.md#absolute-paths).",
        "An empty directory would hide the loss of data.",
    ),
    Row(
        "databases without a volume",
        "A deploy that would replace [such a container](reference/data.md#databases-without-a-volume) is refused, "
        "until the file says that it is a cache.",
        "The data would be deleted with the container.",
    ),
    Row(
        "an anonymous volume that a version drops",
        "It is kept, and the replica gets it back with its files if a later version mounts that path again.",
        "A rollback needs its data.",
    ),
    Row(
        "`volumes_from`",
        "Volumes that only the image declares are not shared, and anonymous volumes are refused.",
        "They belong to one container, and are unknown until it exists.",
    ),
    Row(
        "another application's data",
        "Its user [follows the writer](reference/data.md#data-of-another-application). Applications cannot share "
        "replicated data, and a move that the user could not follow is refused.",
        "The data is on one host.",
    ),
    Row(
        "`secrets`, `configs`",
        "`gary deploy` uploads them, and they are read-only. As in Swarm, `uid`, `gid` and `mode` also apply to a "
        "`file`, and the default is `0444`, owned by root.",
        "A container could not read a file that is private to the user who deploys.",
        excuses=(excuses.mode_of_secret, excuses.read_only_config),
    ),
    Row(
        "`ports`",
        "A port is published on the node that runs the replica, and `gary endpoints` lists the addresses. A service "
        "with only [loopback ports](reference/placement.md#loopback-ports) starts on the host that got the deploy, and "
        "leaves it only if that host is lost.",
        "Each host has its own ports.",
    ),
    Row(
        "Docker's socket",
        "Traefik and caddy-docker-proxy get a [read-only socket](operating/https.md#what-the-proxy-sees) that "
        "lists the healthy containers of their networks on all hosts, with only their routing labels. Other "
        "programs see the containers of their own host.",
        "An engine knows only one host.",
    ),
)

NETWORKS = (
    Row(
        "service names",
        "A name resolves to one virtual IP address, with a TTL of 1 s instead of 600 s. `endpoint_mode: dnsrr` "
        "returns the replicas' addresses.",
        "Replicas move, and many clients cache an address forever.",
    ),
    Row(
        "health",
        "Only healthy replicas get traffic, [unless there are none](operating/networks.md#dns-names).",
        "Updates and failures should not cause client errors.",
    ),
    Row(
        "`container_name`",
        "It is only a DNS name. Gary names the container in the engine.",
        "During an update, the new container exists beside the old one.",
    ),
    Row(
        "`ipv4_address`",
        "It sets the virtual address. The containers connect from their own addresses.",
        "Each host routes its own part of the subnet.",
    ),
    Row(
        "hosts without private networks",
        "Containers there resolve no service names, which is the problem `no_network`. They are replaced once the "
        "host has its networks.",
        "The tunnel needs its programs and its UDP port.",
        excuses=(excuses.late_network,),
    ),
    Row(
        "`docker network disconnect`",
        "Gary connects the container again within seconds.",
        "A replica without its network would still get traffic.",
    ),
    Row("further names", "`tasks.db`, `db.1` and `shop_db` also resolve.", "Files written for Swarm use these names."),
    Row(
        "another application's network",
        "Its file must give it a `name`. A deploy that asks for an unnamed one, such as `shop_default`, [is "
        "refused](operating/networks.md#shared-networks).",
        "Only an application's members know its addresses.",
    ),
    Row(
        "containers outside Gary",
        "They cannot join Gary's networks. A deploy is refused if Docker has a network of the same name with such "
        "containers.",
        "The network spans hosts.",
    ),
    Row(
        "name clashes",
        "A service of the same application always takes precedence. Docker uses the network whose name sorts first.",
        "`db` must never resolve to another application's database.",
    ),
    Row(
        "default hostname",
        "It is the container's name in the engine instead of its ID. A reverse lookup on the same host also "
        "returns that name. A slot with data [keeps its hostname](reference/networks.md#hostnames) when its container "
        "is replaced.",
        "Other hosts can know the name before the container exists, and some databases store it.",
        excuses=(excuses.default_hostname,),
    ),
    Row(
        "external names",
        "Gary [forwards the queries](reference/networks.md#other-queries), and gives up after 3.9 s. "
        "`dns: 127.0.0.1` means the host. An internal network gets NXDOMAIN instead of SERVFAIL. TXT and SRV queries "
        "for a service are not forwarded.",
        "Docker's resolver waits 4 s for Gary's, and private names should not leak.",
    ),
    Row(
        "own name",
        "When a container resolves its own service, it gets its own address first, then up to 15 other replicas. "
        "`HOSTNAME.DOMAINNAME` also resolves.",
        "A server can bind to the first address.",
    ),
    Row(
        "DNS limits",
        "A container can send 5,000 UDP queries per second. `resolv.conf` has the extra search domain `gary.internal`.",
        "Containers share one DNS server. With `ndots` set, Docker does not forward short names.",
    ),
    Row(
        "client addresses",
        "A server sees the address of Gary's router if the client uses an ingress port. `mode: host` ports and "
        "connections [between containers](internals/networks.md#client-addresses) preserve the client's address.",
        "The reply has to return through the router.",
    ),
    Row("broadcast and multicast", "They reach only containers on the same host.", "Traffic between hosts is routed."),
    Row(
        "MTU",
        "It is 1,420 bytes. Larger datagrams are fragmented, unless the sender forbids that.",
        "The tunnel adds 80 bytes.",
    ),
    Row(
        "ingress ports",
        "They cannot have a `host_ip`. The service needs a network that is not internal.",
        "Several hosts serve the port, through Gary's router.",
    ),
    Row(
        "IPv6",
        "[`enable_ipv6`](operating/networks.md#use-ipv6) covers the internet and `mode: host` ports. Services reach "
        "each other over IPv4. An `ipv6_address` ties its network to one host.",
        "Gary routes only IPv4 between hosts.",
    ),
    Row(
        "`DOCKER-USER`",
        "Rules for a container's address or bridge [do not match ingress "
        "traffic](operating/firewalls.md#with-docker-user).",
        "The replica is chosen later, and may be on another host.",
    ),
)

SWARM = (
    Row(
        "managers and workers",
        "Every node can deploy, so [root on one host is root on the others](operating/security.md#who-has-root) by "
        "default. Every node matches any `node.role` constraint.",
    ),
    Row(
        "`ports`",
        "The default is `mode: host`. With `mode: ingress`, the port is open on the application's "
        "[members](concepts.md#terms) instead of on all nodes.",
    ),
    Row(
        "volumes",
        "A replica does not start on another node with an empty volume, unless you set `x-gary: {partition: heal}`.",
    ),
    Row(
        "`order: start-first`",
        "The new container starts on the same node. [Some services](operating/updates.md) must stop first, such "
        "as those with a fixed host port or with data.",
    ),
    Row("templates", "Placeholders such as `{{.Node.Hostname}}` are expanded only in `hostname`."),
    Row("keys that Swarm ignores", "Gary applies `depends_on`, `privileged`, `devices`, `network_mode` and others."),
    Row(
        "scheduled jobs",
        "Compose and Swarm ignore [`x-gary.schedule`](operating/jobs.md), and start the service at once.",
        excuses=(excuses.scheduled_job,),
    ),
    Row("GPUs", "Gary requests GPUs from the engine but does not reserve them, so two services may get the same GPU."),
)

ROWS = (*CONTAINERS, *HOSTS, *NETWORKS, *SWARM)


def row_for(mismatch: Mismatch) -> Row | None:
    """Return the row that excuses a mismatch, if there is one."""
    return next((row for row in ROWS if any(each(mismatch) for each in row.excuses)), None)


def as_markdown(rows: Sequence[Row]) -> str:
    """Return a part of the table. It has a column for reasons if its rows have them."""
    columns = 3 if any(row.reason for row in rows) else 2
    lines = [("Subject", "In Gary", "Reason"), ("---",) * 3, *((row.subject, row.in_gary, row.reason) for row in rows)]
    return "".join(f"| {' | '.join(cells[:columns])} |\n" for cells in lines)
