"""``gary grant``: grant, revoke or list the access of keys to an application or the cluster."""

from typing import TYPE_CHECKING, Annotated

import typer

from gary.cli.connection.client import Client
from gary.cli.durations import parse_duration_s
from gary.cli.exit_codes import BadInput
from gary.cli.options import AsJson, client
from gary.cli.subcommands import subcommand
from gary.cli.terminal import progress_message
from gary.model.preview_limits import PreviewLimits
from gary.model.roles import Role
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.cli.access.grants import Terms
    from gary.protocol.replies.access import AdmitReply, GrantReply

_LIMITS = PreviewLimits()


@subcommand(
    "gary grant shop 5f1c…:9a04…:77e2… --with-shared --role deploy --expires 90d",
    "gary grant --cluster 5f1c…:03be… --role view --name alice",
    "gary grant 'shop-pr-*' 5f1c…:03be… --domain '*.preview.example.com'",
    "gary grant --list",
    "gary grant shop 5f1c… --revoke",
    "gary grant --everywhere 5f1c… --revoke",
)
def grant(
    context: typer.Context,
    app: Annotated[
        str | None, typer.Argument(metavar="[APP]", help="Name of the deployed application, or a pattern with one *.")
    ] = None,
    operator: Annotated[
        str | None,
        typer.Argument(metavar="[KEY]", help="Credential that the other user gets from 'gary key APP'."),
    ] = None,
    role: Annotated[
        str | None,
        typer.Option(
            "--role",
            metavar="ROLE",
            help=(
                "'view' reads status, history, events and logs. 'deploy' also changes and enters applications that "
                "have no host access. 'admin' can do everything, and become root on the hosts. Default: admin."
            ),
        ),
    ] = None,
    expires: Annotated[
        str | None, typer.Option(metavar="DURATION", help="End the access after this time, such as 12h or 90d.")
    ] = None,
    name: Annotated[
        str | None,
        typer.Option("--name", metavar="NAME", help="A name for the key, which the history, events and --list show."),
    ] = None,
    domains: Annotated[
        list[str] | None,
        typer.Option(
            "--domain",
            metavar="PATTERN",
            help="With a pattern: a domain that its applications may have. Can be repeated.",
        ),
    ] = None,
    max_containers: Annotated[
        int | None,
        typer.Option(
            metavar="N",
            help=f"With a pattern: the containers of all its applications together. Default: {_LIMITS.containers}.",
        ),
    ] = None,
    max_memory: Annotated[
        str | None,
        typer.Option(
            metavar="SIZE", help=f"With a pattern: the memory of each container. Default: {_LIMITS.memory_mib}m."
        ),
    ] = None,
    max_processes: Annotated[
        int | None,
        typer.Option(
            metavar="N",
            help=f"With a pattern: the processes and threads in each container. Default: {_LIMITS.processes}.",
        ),
    ] = None,
    revoke: Annotated[
        bool, typer.Option("--revoke", help="Revoke access instead. The key without its watchword is enough.")
    ] = False,
    as_list: Annotated[
        bool, typer.Option("--list", help="List the grants for the cluster, and for APP or all applications.")
    ] = False,
    with_shared: Annotated[
        bool,
        typer.Option(
            "--with-shared",
            help=(
                "Include the external secrets and shared networks that the application uses now. With --revoke, also "
                "those that it used earlier, except those that another of the key's applications uses."
            ),
        ),
    ] = False,
    cluster: Annotated[
        str | None,
        typer.Option(
            metavar="KEY",
            help=(
                "Give the credential from 'gary key --cluster' a role for all applications. Without --role, the key "
                "may only run 'gary drain', 'gary expel' and 'gary rotate'."
            ),
        ),
    ] = None,
    everywhere: Annotated[
        str | None,
        typer.Option(
            metavar="KEY",
            help="With --revoke: end all access of this key, for ever. Use it for a key that was lost or stolen.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Give another user access to an application or the cluster.

    Run it on a node that stores the application, or anywhere with an admin's key. A user who lacks access gets the
    complete command in the error message. A new grant replaces the key's earlier one.

    To deploy an application, a user also needs access to its external secrets and shared networks. With the role admin,
    that includes the right to change them, also where other applications use them.

    With a pattern, the key can create applications with such names, and change or remove only those. It has the role
    deploy for them, without fixed ports and routing labels, and within the --max limits. The * stands for letters,
    digits and hyphens.
    """
    from gary.cli.access import grants
    from gary.cli.access.shared_grants import change_access
    from gary.core.client.shared_access import without_seed

    if role is not None and role not in map(str, Role):
        raise BadInput(f"invalid role {role!r}: expected view, deploy or admin")
    if (role or expires is not None) and (revoke or as_list):
        raise BadInput("--role and --expires cannot be combined with --revoke or --list")
    if name and (revoke or as_list or (cluster is not None and not role)):
        raise BadInput("--name needs a grant with a role, and cannot be combined with --revoke or --list")
    is_pattern = "*" in (app or "")
    if domains and (revoke or as_list or not is_pattern):
        raise BadInput("--domain needs a pattern and a key: gary grant 'shop-pr-*' KEY --domain DOMAIN")
    limits = {"max_containers": max_containers, "max_memory_mib": _mib(max_memory), "max_processes": max_processes}
    if any(each is not None for each in limits.values()) and (revoke or as_list or not is_pattern):
        raise BadInput("limits need a pattern and a key: gary grant 'shop-pr-*' KEY --max-containers N")
    if is_pattern and (with_shared or as_list or role not in (None, "deploy")):
        hint = "grant a secret with: gary grant secret.NAME KEY --role deploy"
        raise BadInput("a pattern takes no --with-shared, no --list and no role but deploy", hint=hint)
    if role == "view" and with_shared:
        raise BadInput("the role view needs no access to secrets and networks", hint="leave out --with-shared")
    terms = grants.Terms(role, None if expires is None else parse_duration_s(expires), revoke, name)
    if terms.expires_s == 0:
        raise BadInput(f"invalid duration {expires!r}: must be more than 0", hint="to end access now, use --revoke")
    if everywhere is not None:
        if not revoke or app or as_list or with_shared or cluster is not None:
            raise BadInput("--everywhere takes only a key and --revoke: gary grant --everywhere KEY --revoke")
        grants.revoke_everywhere(client(context), without_seed(everywhere), as_json=as_json)
        return
    if as_list:
        if operator or revoke or with_shared or cluster is not None:
            raise BadInput("--list takes at most an application: gary grant [APP] --list")
        grants.print_grants(client(context), app, as_json=as_json)
        return
    if cluster is not None:
        if app or operator:
            raise BadInput("--cluster cannot be combined with APP or KEY")
        if with_shared:
            raise BadInput("--cluster cannot be combined with --with-shared, which applies to an application")
        answer, subject = _change_cluster(client(context), without_seed(cluster), terms), "the cluster"
    elif app and operator and is_pattern:
        arguments = {"pattern": app, "domains": domains, "expires_s": terms.expires_s, "revoke": revoke, **limits}
        with progress_message(f"updating access to {app}"):
            answer = client(context).call(ops.GRANT_PATTERN, operator=without_seed(operator), name=name, **arguments)
        subject = f"its own applications {app}"
    elif app and operator and with_shared:
        change_access(client(context), app, operator, terms, as_json=as_json)
        return
    elif app and operator:
        with progress_message(f"updating access to {app}"):
            answer, subject = terms.apply(client(context), app, without_seed(operator)), app
    else:
        raise BadInput("an application and a key are required: gary grant APP KEY")
    key = answer["admitted"] if "admitted" in answer else answer["operator"]
    terms.report(client(context), key, subject, answer, as_json=as_json)


def _mib(size: str | None) -> int | None:
    if size is None:
        return None
    from gary.compose.values import size_bytes

    try:
        return size_bytes(size) // 2**20
    except ValueError as error:
        raise BadInput(str(error)) from error


def _change_cluster(agent: Client, operator: str, terms: "Terms") -> "GrantReply | AdmitReply":
    from gary.cli.access.grants import with_warnings_printed

    if terms.expires_s and not terms.role:
        raise BadInput("--cluster with --expires needs --role")
    with progress_message("updating access to the cluster"):
        if not (terms.role or terms.revoke):
            return agent.call(ops.ADMIT, key=operator)
        arguments = {"role": terms.role, "expires_s": terms.expires_s, "revoke": terms.revoke, "name": terms.name}
        return with_warnings_printed(agent.call(ops.GRANT_CLUSTER, operator=operator, **arguments))
