"""Uses the backup operations through the generated client."""

import tempfile
from pathlib import Path

from ringwood_client import Client, models
from ringwood_client.api.default import (
    backup_cancel_post_v_1_backups_cancel,
    backup_create_post_v_1_backups,
    backup_list_get_v_1_backups,
    backup_prune_post_v_1_backups_prune,
    backup_restore_post_v_1_backups_restore,
    backup_schedule_put_v_1_backups_schedule,
    backup_status_get_v_1_backups_status,
    backup_unschedule_delete_v_1_backups_schedule,
    backup_verify_post_v_1_backups_verify,
)

from launcher import wait_until
from replies import expect, expect_problem


def use_backups(client: Client) -> None:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        url = Path(folder).as_uri()
        create = models.BackupBody(url)
        finish(client, backup_create_post_v_1_backups.sync(client=client, body=create))
        listed = backup_list_get_v_1_backups.sync(client=client, url_query=url)
        assert [one.state for one in expect(models.BackupList, listed).backups] == ["complete"]

        verify = models.VerifyBackupBody(url)
        finish(client, backup_verify_post_v_1_backups_verify.sync(client=client, body=verify))
        restore = models.RestoreBody(url, namespace="default", new_name="restored")
        finish(client, backup_restore_post_v_1_backups_restore.sync(client=client, body=restore))
        prune = models.PruneBody(url, keep=1)
        finish(client, backup_prune_post_v_1_backups_prune.sync(client=client, body=prune))
        cancelled = backup_cancel_post_v_1_backups_cancel.sync(client=client)
        expect_problem("BACKUP_JOB_NOT_FOUND", cancelled)

        daily = models.ScheduleBody(url=url, every=86400)
        scheduled = backup_schedule_put_v_1_backups_schedule.sync(client=client, body=daily)
        expect(models.ScheduleReply, expect(models.BackupStatus, scheduled).schedule)
        unscheduled = backup_unschedule_delete_v_1_backups_schedule.sync(client=client)
        assert expect(models.BackupStatus, unscheduled).schedule is None


def finish(client: Client, started: object) -> None:
    """Waits for a job that was just started, and fails unless it succeeds."""
    number = expect(models.JobReply, started).number

    def job() -> models.JobReply:
        status = backup_status_get_v_1_backups_status.sync(client=client)
        return next(job for job in expect(models.BackupStatus, status).jobs if job.number == number)

    wait_until(f"job {number} has ended", lambda: job().state != "running")
    assert job().state == "succeeded", job()
