//! Binds the scripts of a pipeline or a transaction before it runs.

use ringwood_redis::command::{Command, Group, Scope};
use ringwood_redis::resp::{Output, Reply};
use ringwood_redis::script;

use super::Connection;
use crate::context::RequestContext;
use crate::data::redis::scripts::Scripts;
use crate::data::redis::{access, errors};
use crate::error::Result;

impl Connection<'_> {
    /// Like [`Connection::pipeline`], for a batch that calls scripts.
    pub(super) async fn pipeline_with_scripts(
        &mut self,
        context: &RequestContext<'_>,
        output: &mut Output,
    ) -> usize {
        let mut ready = self.batch.iter().position(script::is_call).unwrap_or(0);
        match self.bind_batch(context, &mut ready).await {
            Err(error) if ready == 0 => {
                // Some clients repeat a whole pipeline if its first reply allows that.
                let failed = if errors::is_temporary(&error) {
                    self.batch.len()
                } else {
                    1
                };
                let reply = self.failure(&error, false);
                for command in &self.batch[..failed] {
                    let target = access::target(command, self.session.database());
                    self.redis.gate.log(
                        context,
                        Some(access::operation(command.spec())),
                        &target,
                        &error,
                    );
                    output.push(reply.clone(), self.protocol());
                }
                failed
            }
            // A command that could not be bound is the first of the next batch.
            _ => {
                let waiting = self.batch.split_off(ready);
                let done = self.pipeline(context, output).await;
                self.batch.extend(waiting);
                done
            }
        }
    }

    /// Binds the calls among the `data` commands of a transaction. Before that, it runs `SCRIPT LOAD`
    /// and `SCRIPT EXISTS` from `all` commands, and returns their replies.
    pub(super) async fn bind_transaction(
        &mut self,
        context: &RequestContext<'_>,
        all: &[Command],
        data: &mut [Command],
    ) -> Result<Vec<Reply>> {
        let mut replies = Vec::new();
        if all
            .iter()
            .any(|command| command.spec().group == Group::Scripting)
        {
            let mut scripts = Scripts::open(self.redis, context, &self.session)?;
            for command in all {
                if (command.spec().group, command.spec().scope)
                    == (Group::Scripting, Scope::Connection)
                {
                    replies.push(Box::pin(scripts.manage(command)).await?);
                }
            }
            for command in data {
                scripts.bind(command).await?;
            }
        }
        Ok(replies)
    }

    /// Binds the commands from the index `ready` on, and advances it past each of them.
    async fn bind_batch(&mut self, context: &RequestContext<'_>, ready: &mut usize) -> Result<()> {
        let mut scripts = Scripts::open(self.redis, context, &self.session)?;
        for command in &mut self.batch[*ready..] {
            scripts.bind(command).await?;
            *ready += 1;
        }
        Ok(())
    }
}
