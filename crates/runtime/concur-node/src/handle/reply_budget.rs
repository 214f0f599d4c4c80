//! `ReplyBudget` counts a reply towards its connection's budget for responses, on the thread that has built it.
//!
//! That thread may build many replies before their connections' tasks run, so counting them there would bound nothing. Replies to an
//! embedding program never count, because it may keep them.

use concur_replica::Reply;

/// The budget of the client connection that has made a request, if any.
#[derive(Debug)]
pub struct ReplyBudget {
    #[cfg(feature = "serve")]
    connection: Option<concur_http::ResponseBudget>,
}

impl ReplyBudget {
    pub(super) fn of_current_task() -> Self {
        Self {
            #[cfg(feature = "serve")]
            connection: concur_http::scheduling::response_budget(),
        }
    }

    /// Counts a reply until the last slice of its body is dropped. `None` if a limit is reached.
    pub(crate) fn charge(&self, reply: Reply) -> Option<Reply> {
        #[cfg(feature = "serve")]
        if let Some(budget) = &self.connection {
            return Some(Reply { body: budget.charge(reply.body)?, stamp: reply.stamp });
        }
        Some(reply)
    }
}
