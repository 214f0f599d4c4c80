//! The service `concur.txn.v1.Transactions`: one namespace's side of the [commit protocol](concur_kv::cross_txn), with etcd's messages.

use super::{Etcd, RequestContext, convert, errors, kv_error_status, per_key, rejection_status, unexpected_reply};
use crate::call_meter::response_bytes;
use crate::kv::split_request;
use crate::metrics::Call;
use bytes::Bytes;
use concur_base::{ErrorCause, Footprint, Wire};
use concur_http::scheduling::{admit_in_order, connection_id};
use concur_kv::cross_txn::{
    Age, CrossCommand, CrossError, CrossReply, Decision, Guard, Inquiry, PartState, PreparedPart, StoreId, TxnId, Vote, check_part_size,
};
use concur_kv::{Kv, KvError, RangeAnswer, TXN_OPS_MAX, Txn};
use concur_kv_grpc::{TransactionStore, WriteSummary, cross_error_status, describe_cross_command, describe_cross_reply, paced};
use concur_node::DirectoryHandle;
use concur_node::handle::{ClientId, Level};
use concur_node::log_loss::ACCESS_RECORD;
use concur_node::requests::{RequestMeter, annotate};
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::txn::v1 as pb;
use concur_proto::etcdserverpb::{RangeResponse, TxnRequest};
use pb::Outcome;
use pb::transactions_server::Transactions;
use prost::Message;
use std::pin::pin;
use std::time::Instant;
use tonic::{Request, Response, Status};

/// The limits on a part's keys in a listing.
const LISTED_KEYS_MAX: usize = 8;
const LISTED_KEY_BYTES_MAX: usize = 256;

type CallResult<T> = Result<Response<T>, Status>;

/// Meters each method under its handler's name.
macro_rules! service {
    ($($method:ident: $handler:ident($request:ty) -> $response:ty;)*) => {
        concur_kv_grpc::grpc_service!(
            impl Transactions for Etcd {
                $(async fn $method(&self, request: Request<$request>) -> CallResult<$response> {
                    let mut meter = self.meter_named(stringify!($handler), request.metadata().as_ref(), request.get_ref().encoded_len());
                    let result = meter.request.scope(pin!(self.$handler(&meter.request, request))).await;
                    meter.finish(&result, response_bytes);
                    result
                })*
            }
        );
    };
}

service! {
    begin: txn_begin(pb::BeginRequest) -> pb::BeginResponse;
    prepare: txn_prepare(pb::PrepareRequest) -> pb::PrepareResponse;
    commit: txn_commit(pb::CommitRequest) -> pb::Decision;
    abort: txn_abort(pb::AbortRequest) -> pb::Decision;
    resolve: txn_resolve(pb::ResolveRequest) -> pb::ResolveResponse;
    reserve: txn_reserve(pb::ReserveRequest) -> pb::ReserveResponse;
    await_turn: txn_await_turn(pb::AwaitTurnRequest) -> pb::AwaitTurnResponse;
    lock: txn_lock(pb::LockRequest) -> pb::LockResponse;
    unlock: txn_unlock(pb::UnlockRequest) -> pb::UnlockResponse;
    release: txn_release(pb::ReleaseRequest) -> pb::ReleaseResponse;
    list_parts: txn_list_parts(pb::ListPartsRequest) -> pb::ListPartsResponse;
    recover_part: txn_recover_part(pb::RecoverPartRequest) -> pb::RecoverPartResponse;
}

impl Etcd {
    async fn txn_begin(&self, _: &RequestMeter<'_>, request: Request<pb::BeginRequest>) -> CallResult<pb::BeginResponse> {
        let (context, (store, directory)) = (self.authorize_request(Call::Txn, &request).await?, self.transaction_store()?);
        let account = context.account.clone();
        let read_status = move |kv: &Kv| kv.auth().check_user(&account).map(|()| kv.cross_status());
        let mut status = self.read(Level::Eventual, Footprint::Everything, &context, read_status).await?.map_err(kv_error_status)?;
        // This member may be behind.
        if status.scope.is_none() || self.store.serving_state().leader() == 0 {
            status = store.status(Level::Strong).await?;
        }
        // Its ticket would be useless, and it leaves its scope before it is removed.
        if self.store.serving_state().growth_phase().is_sealed() {
            return Err(kv_error_status(KvError::ShardSplit));
        }
        if status.scope.is_none() && !request.get_ref().any_namespace {
            let refusal = cross_error_status(CrossError::NotInScope);
            // A store that was restored from a backup without the scope is about to join it again.
            let is_joining = directory.local_copy().is_some_and(|copy| copy.txn_scope(store.id.group).is_some());
            return Err(if is_joining { ErrorCause::Unavailable.attach(refusal) } else { refusal });
        }

        let feature_level = self.store.serving_state().feature_level();
        let (ticket, scope) = (ticket_text(store.id, status.ticket), status.scope.unwrap_or_default());
        Ok(Response::new(pb::BeginResponse { ticket, scope, namespace_id: store.id.group.0, feature_level, per_key: self.is_per_key() }))
    }

    async fn txn_prepare(&self, meter: &RequestMeter<'_>, request: Request<pb::PrepareRequest>) -> CallResult<pb::PrepareResponse> {
        let (head, pb::PrepareRequest { id, age, part, guard }) = split_request(request);
        let (id, age, part) = (parse_id(&id)?, parse_age(age)?, self.parse_part(part)?);
        let command = match guard {
            None => CrossCommand::Prepare { id, age, part },
            guard => CrossCommand::PrepareGuarded { id, age, guard: parse_guard(guard, &part)?, part },
        };
        self.execute_cross(meter, &head, command, |reply| {
            let (outcome, vote, reads) = match reply {
                CrossReply::Prepared { vote, reads } => (Outcome::Prepared, vote.to_bytes(), reads),
                reply => (failure_outcome(&reply)?, Bytes::new(), None),
            };
            Ok(pb::PrepareResponse { outcome: outcome.into(), vote, reads: self.read_responses(reads) })
        })
        .await
    }

    async fn txn_commit(&self, meter: &RequestMeter<'_>, request: Request<pb::CommitRequest>) -> CallResult<pb::Decision> {
        let (head, pb::CommitRequest { id, part, votes, age, guard }) = split_request(request);
        let (id, part, votes) = (parse_id(&id)?, self.parse_part(part)?, parse_votes(&votes)?);
        let command = match (age, guard) {
            (None, None) => CrossCommand::Commit { id, part, votes },
            (age, guard) => CrossCommand::CommitGuarded { id, age: parse_age(age)?, guard: parse_guard(guard, &part)?, part, votes },
        };
        self.execute_cross(meter, &head, command, |reply| self.decision_response(reply)).await
    }

    async fn txn_abort(&self, meter: &RequestMeter<'_>, request: Request<pb::AbortRequest>) -> CallResult<pb::Decision> {
        let (head, pb::AbortRequest { id }) = split_request(request);
        self.execute_cross(meter, &head, CrossCommand::Abort { id: parse_id(&id)? }, |reply| self.decision_response(reply)).await
    }

    async fn txn_resolve(&self, meter: &RequestMeter<'_>, request: Request<pb::ResolveRequest>) -> CallResult<pb::ResolveResponse> {
        let (head, pb::ResolveRequest { id, votes }) = split_request(request);
        let respond = |reply| match reply {
            CrossReply::Done { revision } => Ok(pb::ResolveResponse { revision: revision.0 }),
            _ => Err(Status::failed_precondition("no vote is this namespace's: it may have been recovered or restored without its part")),
        };
        self.execute_cross(meter, &head, CrossCommand::Resolve { id: parse_id(&id)?, votes: parse_votes(&votes)? }, respond).await
    }

    async fn txn_reserve(&self, meter: &RequestMeter<'_>, request: Request<pb::ReserveRequest>) -> CallResult<pb::ReserveResponse> {
        let (head, pb::ReserveRequest { age, part }) = split_request(request);
        let command = CrossCommand::Reserve { age: parse_age(age)?, part: self.parse_part(part)? };
        self.execute_cross(meter, &head, command, |reply| Ok(pb::ReserveResponse { reserved: reply != CrossReply::Conflict })).await
    }

    async fn txn_await_turn(&self, _: &RequestMeter<'_>, request: Request<pb::AwaitTurnRequest>) -> CallResult<pb::AwaitTurnResponse> {
        let (head, pb::AwaitTurnRequest { age, part, wait_ms, checks_conditions }) = split_request(request);
        let command = CrossCommand::AwaitTurn { age: parse_age(age)?, part: self.parse_part(part)?, wait_ms, checks_conditions };
        let (context, bytes) = self.admit_cross(&head, &command).await?;

        let timeout = context.deadline.saturating_duration_since(Instant::now());
        let outcome = match self.transaction_store()?.0.await_turn(&bytes, timeout).await?.ok_or_else(unexpected_reply)? {
            CrossReply::Done { .. } => Outcome::Prepared,
            reply => failure_outcome(&reply)?,
        };
        Ok(Response::new(pb::AwaitTurnResponse { outcome: outcome.into() }))
    }

    async fn txn_lock(&self, meter: &RequestMeter<'_>, request: Request<pb::LockRequest>) -> CallResult<pb::LockResponse> {
        let (head, pb::LockRequest { id, age, part, guard, only_part }) = split_request(request);
        let (id, age, part) = (parse_id(&id)?, parse_age(age)?, self.parse_part(part)?);
        let command = CrossCommand::Lock { id, age, guard: parse_guard(guard, &part)?, part, is_only_part: only_part };

        let respond = |reply| match reply {
            CrossReply::Locked { vote, reads, revision } => {
                let (outcome, reads) = (Outcome::Prepared.into(), self.read_responses(reads));
                Ok(pb::LockResponse { outcome, vote: vote.to_bytes(), reads, revision: revision.0 })
            }
            reply => Ok(pb::LockResponse { outcome: failure_outcome(&reply)?.into(), ..pb::LockResponse::default() }),
        };
        self.execute_cross(meter, &head, command, respond).await
    }

    async fn txn_unlock(&self, meter: &RequestMeter<'_>, request: Request<pb::UnlockRequest>) -> CallResult<pb::UnlockResponse> {
        let (head, pb::UnlockRequest { id, vote }) = split_request(request);
        let vote = if vote.is_empty() { None } else { parse_votes(&[vote])?.pop() };
        let respond = |reply| Ok(pb::UnlockResponse { held: matches!(reply, CrossReply::Done { .. }) });
        self.execute_cross(meter, &head, CrossCommand::Unlock { id: parse_id(&id)?, vote }, respond).await
    }

    async fn txn_release(&self, meter: &RequestMeter<'_>, request: Request<pb::ReleaseRequest>) -> CallResult<pb::ReleaseResponse> {
        let (head, pb::ReleaseRequest { age }) = split_request(request);
        self.execute_cross(meter, &head, CrossCommand::Release { age: parse_age(age)? }, |_| Ok(pb::ReleaseResponse {})).await
    }

    async fn txn_list_parts(&self, _: &RequestMeter<'_>, request: Request<pb::ListPartsRequest>) -> CallResult<pb::ListPartsResponse> {
        let context = self.authorize_request(Call::Txn, &request).await?;
        let directory = self.transaction_store()?.1.local_copy().unwrap_or_default();
        let describe = move |(id, part): (TxnId, &PreparedPart)| {
            let home = directory.live_namespaces().find(|(group, _)| group.is_related_to(id.home.group));
            describe_part(id, part, home.map(|(_, home)| home.name.clone()).unwrap_or_default())
        };
        let describe_reservation = |(age, user, keys): (Age, &str, &Footprint)| pb::Part {
            user: user.into(),
            prepared_ms: age.started_ms,
            keys: listed_keys(keys),
            ..pb::Part::default()
        };
        let list = move |kv: &Kv| pb::ListPartsResponse {
            parts: kv.prepared_parts().map(describe).collect(),
            reservations: kv.reservations().map(describe_reservation).collect(),
            snapshot_locks: kv.snapshot_locks().map(|(id, lock)| describe_part(id, lock, String::new())).collect(),
        };
        Ok(Response::new(self.read_as_root(&context, list).await?))
    }

    async fn txn_recover_part(
        &self,
        _: &RequestMeter<'_>,
        request: Request<pb::RecoverPartRequest>,
    ) -> CallResult<pb::RecoverPartResponse> {
        let (context, (store, directory)) = (self.authorize_request(Call::Txn, &request).await?, self.transaction_store()?);
        annotate(|record| (record.is_write, record.has_unnamed_keys) = (true, true));
        let (id, store_id) = (parse_id(&request.get_ref().id)?, store.id);
        let find = move |kv: &Kv| {
            kv.prepared_parts()
                .find(|(held, _)| *held == id)
                .map(|(_, part)| (part.vote, part.state, Inquiry::for_part(id, part, store_id)))
        };
        let part = self.read_as_root(&context, find).await?;
        let (vote, state, inquiry) = part.ok_or_else(|| Status::not_found("the namespace has no prepared part of this transaction"))?;
        match (store.inquire_for_operator(directory, inquiry).await?, request.get_ref().commit) {
            (Some(CrossCommand::Resolve { votes, .. }), _) => {
                Ok(Response::new(pb::RecoverPartResponse { committed: votes.contains(&vote), forced: false }))
            }
            (None, _) if state != PartState::InDoubt => Err(Status::failed_precondition(
                "only the transaction's home can decide, and it does not answer; start its voters, recover it, or remove it with --force",
            )),
            (_, None) => Err(Status::failed_precondition(
                "the transaction is in doubt, because its outcome was lost; check its other parts, and pass --commit or --abort",
            )),
            (_, Some(commit)) => {
                store.execute(&CrossCommand::ForceResolve { id, commit }).await?;
                tracing::warn!(name: ACCESS_RECORD, %id, commit, "an operator has decided a transaction that was in doubt");
                Ok(Response::new(pb::RecoverPartResponse { committed: commit, forced: true }))
            }
        }
    }

    fn transaction_store(&self) -> Result<(TransactionStore, &DirectoryHandle), Status> {
        let hosting = self.hosting.as_ref().ok_or_else(|| cross_error_status(CrossError::NotInScope))?;
        let store = TransactionStore::of(&hosting.group, self.limits.request_timeout).ok_or_else(unexpected_reply)?;
        Ok((store, &hosting.access.namespaces.directory))
    }

    async fn admit_cross(&self, head: &Request<()>, command: &CrossCommand) -> Result<(RequestContext, Bytes), Status> {
        annotate(|record| describe_cross_command(record, command));
        let (context, (store, directory)) = (self.authorize_request(Call::Txn, head).await?, self.transaction_store()?);
        self.check_shard(|shard| command.check_shard(shard))?;
        let bytes = store.admit(directory, &context.account, command).await?;
        if bytes.len() > self.limits.request_bytes_max {
            return Err(Status::from(errors::REQUEST_TOO_LARGE));
        }
        Ok((context, bytes))
    }

    async fn execute_cross<T>(
        &self,
        meter: &RequestMeter<'_>,
        head: &Request<()>,
        command: CrossCommand,
        respond: impl FnOnce(CrossReply) -> Result<T, Status>,
    ) -> CallResult<T> {
        let admission = pin!(async {
            let (context, bytes) = self.admit_cross(head, &command).await?;
            let read_metadata = self.wait_for_read_token(head, &context).await?;
            Ok::<_, Status>((context, read_metadata, bytes))
        });
        // The commands that release locks may overtake others.
        let queue_id = || command.may_grow_store().then(|| self.write_queue_id());
        let (context, read_metadata, bytes) = admit_in_order(admission, queue_id).await?;

        let summary = WriteSummary::of_size(bytes.len());
        let (reply, confirmation) = match self.store.execute(ClientId(connection_id()), bytes, context.deadline).await {
            Ok(result) => result,
            Err(rejection) => return Err(paced(rejection_status(rejection), context.deadline).await),
        };
        if let Some(hosting) = &self.hosting {
            summary.measure(meter, &hosting.group, head.metadata().as_ref());
        }
        confirmation.into_iter().for_each(|confirmation| context.record_confirmation(confirmation));
        let reply = CrossReply::decode(&reply);
        annotate(|record| describe_cross_reply(record, &reply));
        match reply {
            CrossReply::Refused(error) => Err(cross_error_status(error)),
            reply => self.attach_write_token(read_metadata, &context, respond(reply)?).await,
        }
    }

    async fn read_as_root<T: Send + 'static>(
        &self,
        context: &RequestContext,
        read: impl FnOnce(&Kv) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let account = context.account.clone();
        let read = move |kv: &Kv| kv.auth().check_root(&account).map(|()| read(kv));
        self.read(Level::Strong, self.store.metadata_footprint(), context, read).await?.map_err(kv_error_status)
    }

    fn parse_part(&self, part: Option<TxnRequest>) -> Result<Txn, Status> {
        // An operator who has lowered the limit on operations has done so for parts too.
        let ops_max = if self.limits.txn_ops_max < TXN_OPS_MAX { self.limits.txn_ops_max } else { usize::MAX };
        let part = part.unwrap_or_default();
        let part = convert::check_txn(&part, ops_max).and_then(|()| convert::txn(part)).map_err(kv_error_status)?;
        check_part_size(&part).map_err(cross_error_status)?;
        if self.is_per_key() {
            per_key::check_txn(&part)?;
        }
        Ok(part)
    }

    fn read_responses(&self, reads: Option<Vec<RangeAnswer>>) -> Vec<RangeResponse> {
        reads.into_iter().flatten().map(|answer| convert::range_response(self.header(answer.revision), answer)).collect()
    }

    fn decision_response(&self, reply: CrossReply) -> Result<pb::Decision, Status> {
        let CrossReply::Decided { decision, reads, revision, ticket } = reply else { return Ok(pb::Decision::default()) };
        let outcome = match decision {
            Decision::Committed(_) => Outcome::Committed,
            Decision::ConditionFailed => Outcome::ConditionFailed,
            Decision::Conflict => Outcome::Conflict,
            Decision::Aborted => Outcome::Aborted,
        };
        let (votes, ticket) = (decision.votes().iter().map(Wire::to_bytes).collect(), ticket_text(self.transaction_store()?.0.id, ticket));
        Ok(pb::Decision { outcome: outcome.into(), votes, reads: self.read_responses(reads), revision: revision.0, ticket })
    }
}

fn describe_part(id: TxnId, part: &PreparedPart, home: String) -> pb::Part {
    let state = match part.state {
        PartState::InDoubt => pb::part::State::InDoubt,
        PartState::Overdue => pb::part::State::Overdue,
        _ => pb::part::State::Prepared,
    };
    let keys = listed_keys(&part.txn.footprint());
    pb::Part { id: id.to_string(), home, state: state.into(), user: part.owner.clone(), prepared_ms: part.prepared_ms, keys }
}

fn listed_keys(keys: &Footprint) -> Vec<Bytes> {
    let Footprint::Spans { reads, writes } = keys else { return Vec::new() };
    let spans = writes.iter().chain(reads.iter().filter(|span| !writes.contains(span))).take(LISTED_KEYS_MAX);
    spans.map(|span| span.start().iter().copied().take(LISTED_KEY_BYTES_MAX).collect()).collect()
}

fn failure_outcome(reply: &CrossReply) -> Result<Outcome, Status> {
    match reply {
        CrossReply::ConditionFailed => Ok(Outcome::ConditionFailed),
        CrossReply::Conflict => Ok(Outcome::Conflict),
        CrossReply::Refused(error) => Err(cross_error_status(*error)),
        _ => Err(unexpected_reply()),
    }
}

/// The text of an id, without its nonce.
fn ticket_text(home: StoreId, ticket: u64) -> String {
    TxnId { ticket, home, nonce: 0 }.to_string().rsplit_once('-').unwrap_or_default().0.to_owned()
}

fn parse_id(text: &str) -> Result<TxnId, Status> {
    text.parse().map_err(|_| Status::invalid_argument("`id` must be the home's ticket, a hyphen and 32 hexadecimal digits"))
}

fn parse_age(age: Option<pb::Age>) -> Result<Age, Status> {
    let age = age.filter(|age| age.started_ms > 0).ok_or_else(|| Status::invalid_argument("`age.started_ms` must be above 0"))?;
    Ok(Age { started_ms: age.started_ms, nonce: age.nonce.into() })
}

fn parse_guard(message: Option<pb::Guard>, part: &Txn) -> Result<Guard, Status> {
    let (pb::Guard { ticket, counts, ttls }, mut guard) = (message.unwrap_or_default(), Guard::default());
    if !ticket.is_empty() {
        let id = parse_id(&format!("{ticket}-0")).map_err(|_| Status::invalid_argument("`guard.ticket` must be a ticket from Begin"))?;
        guard.store = Some(id.home);
    }
    for pb::KeyCount { condition, count } in counts {
        if condition as usize >= part.compare.len() || guard.counts.insert(condition, count).is_some() {
            return Err(Status::invalid_argument("each of `guard.counts` must name another condition of the part"));
        }
    }
    for pb::PutTtl { operation, ttl_s } in ttls {
        if operation as usize >= part.success.len() || guard.ttls.insert(operation, ttl_s).is_some() {
            return Err(Status::invalid_argument("each of `guard.ttls` must name another put of the part"));
        }
    }
    Ok(guard)
}

fn parse_votes(votes: &[Bytes]) -> Result<Vec<Vote>, Status> {
    votes
        .iter()
        .map(Vote::from_bytes)
        .collect::<Result<_, _>>()
        .map_err(|_| Status::invalid_argument("a vote is damaged: send it back unmodified"))
}
