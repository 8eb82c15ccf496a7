"""What Gary says about a node on hold. The CLI loads this without the rest of the package."""

HOLD_EFFECT = "keeps its running containers, but starts no others and runs no schedule or backup"
HOLD_OVERRIDE = "if no other host runs its applications, you can end the hold with 'gary join --work-alone'"
ON_HOLD = "the node is on hold, because other nodes reject its certificate"
