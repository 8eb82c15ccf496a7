x-gary:
  backup: {repository: "${BACKUP_REPOSITORY}", secret: backup, schedule: "0 3 * * *"}

services:
  db:
    x-gary:
      replicate: true
      partition: failover

secrets:
  backup:
    file: ./backup.env
