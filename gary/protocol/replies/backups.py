"""The replies about backups."""

from typing import Any

BackupReply = dict[str, Any]
BackupItem = dict[str, Any]
BackupsReply = dict[str, Any]
BackupsItem = dict[str, Any]
ReadBackupReply = dict[str, Any]
ReadBackupItem = dict[str, Any]
RestoreReply = dict[str, Any]
RestoreItem = dict[str, Any]
RunBackupReply = dict[str, Any]
BackupSlotsReply = dict[str, Any]
LockRepositoryCreationReply = dict[str, Any]
