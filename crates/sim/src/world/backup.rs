//! Backups, prunes and restores in a simulated cluster (invariant 26).
//!
//! The futures of `ringwood_backup` run as tasks on the members. The simulator replaces only the
//! parts that the server provides: the executor, the object store, and the leader's loop.
//!
//! - `port` is a task's interface to the simulator, and `tasks` polls the tasks.
//! - `objects` holds the contents of the object store, and `store` adds latency and failures.
//! - `jobs` runs one job after another on the metadata leader.
//! - `checks` verifies and restores the backups. `restored` reads the result of a restore.

mod checks;
mod jobs;
mod objects;
mod port;
mod restored;
mod store;
mod tasks;

use bytes::Bytes;

use super::{Event, World};
use crate::queue::Moment;

use checks::Records;
use jobs::Job;
use objects::Objects;
use port::{Responder, Response};
use tasks::Tasks;

pub(super) use tasks::is_task_request;

/// The number of the invariant that these modules check.
const INVARIANT: u8 = 26;

/// The state of all backup activity in one run.
#[derive(Default)]
pub(super) struct Backups {
    objects: Objects,
    tasks: Tasks,
    /// `None` while the cluster runs no jobs.
    job: Option<Job>,
    records: Records,
}

/// A scheduled event of a backup or a restore.
pub(super) struct BackupEvent(Step);

enum Step {
    /// The leader continues the job.
    Tick,
    /// A read arrives at the object store.
    Read(Responder),
    /// A write takes effect in the object store. A write without content is a delete.
    Write(String, Option<Bytes>),
    /// A task receives the response to one of its calls.
    Resume(Responder, Response),
}

impl World {
    pub(super) fn on_backup_event(&mut self, BackupEvent(step): BackupEvent) {
        match step {
            Step::Tick => self.tick_job(),
            Step::Read(responder) => self.read_objects(responder),
            Step::Write(name, content) => {
                self.backups.objects.write(name, content);
                self.check_listed_backups();
            }
            Step::Resume(responder, response) => self.resume_task(responder, response),
        }
    }

    fn schedule(&mut self, delay: Moment, step: Step) {
        let event = Event::Backup(BackupEvent(step));
        self.queue.push(self.now + delay, event);
    }
}
