//! A namespace's [`Configuration`], as far as operators choose it.

use super::{Reason, pb, url_of};
use concur_base::helpers::address;
use concur_base::{Epoch, Malformed, Phase, REPLICAS_MAX, ReplicaId, Strategy};
use concur_peers::{ChangeError, Configuration, Member, Role};
use pb::quorums::Rule;

/// The message of a configuration, without the namespace. `strategy` is the configuration's.
pub fn configuration_to_proto(configuration: &Configuration, strategy: &Strategy) -> pb::Configuration {
    let member = |member: &Member| {
        let (role, replaces) = match member.role {
            Role::Voter => (pb::member::Role::Voter, None),
            Role::Observer => (pb::member::Role::Observer, None),
            Role::Promised { replaces } => (pb::member::Role::Joining, replaces.and_then(|id| configuration.member(id))),
        };
        pb::Member {
            name: member.name.clone(),
            replica_id: member.id.0.into(),
            role: role.into(),
            weight: member.weight,
            peer_url: url_of(&member.peer),
            client_url: url_of(&member.client),
            region: member.region.clone(),
            replaces: replaces.map(|member| member.name.clone()).unwrap_or_default(),
        }
    };
    let sizes = || [Phase::Prepare, Phase::Accept, Phase::Fast].map(|phase| configuration.quorums(strategy).size(phase) as u64);
    let (rule, sizes) = match configuration.counts {
        Some(counts) => (Rule::Sizes, counts.into()),
        None if configuration.quorums_by_region => (Rule::ByRegion, sizes()),
        None => (Rule::Majority, sizes()),
    };
    let [prepare, accept, fast] = sizes.map(|size| u32::try_from(size).ok());
    pb::Configuration {
        epoch: configuration.epoch.0,
        strategy: configuration.strategy.clone(),
        members: configuration.members.iter().map(member).collect(),
        quorums: Some(pb::Quorums { rule: rule.into(), prepare, accept, fast }),
        ..Default::default()
    }
}

/// The configuration that a message describes. The fields that only replicas use have their defaults.
///
/// # Errors
///
/// Fails if a member's role or id is invalid.
pub fn configuration_from_proto(message: &pb::Configuration) -> Result<Configuration, Malformed> {
    let id_of = |member: &pb::Member| u8::try_from(member.replica_id).ok().filter(|id| usize::from(*id) < REPLICAS_MAX).map(ReplicaId);
    let member = |member: &pb::Member| {
        let replaces = message.members.iter().find(|other| other.name == member.replaces).and_then(id_of);
        Some(Member {
            id: id_of(member)?,
            name: member.name.clone(),
            role: match member.role() {
                pb::member::Role::Voter => Role::Voter,
                pb::member::Role::Observer => Role::Observer,
                pb::member::Role::Joining => Role::Promised { replaces },
                pb::member::Role::Unspecified => return None,
            },
            weight: member.weight,
            peer: address::address(&member.peer_url),
            client: address::address(&member.client_url),
            region: member.region.clone(),
            ..Member::default()
        })
    };
    let quorums = message.quorums.unwrap_or_default();
    Ok(Configuration {
        epoch: Epoch(message.epoch),
        strategy: message.strategy.clone(),
        members: message.members.iter().map(member).collect::<Option<_>>().ok_or(Malformed { what: "member" })?,
        counts: (quorums.rule() == Rule::Sizes).then(|| (quorums.prepare().into(), quorums.accept().into(), quorums.fast().into())),
        quorums_by_region: quorums.rule() == Rule::ByRegion,
        ..Configuration::default()
    })
}

/// The reason with which the API reports a rejected change.
pub fn change_reason(error: &ChangeError) -> Reason {
    match error {
        ChangeError::BadText { .. } | ChangeError::BadWeight { .. } | ChangeError::Weights { .. } => Reason::Invalid,
        ChangeError::NoMember { .. } | ChangeError::NoStrategy { .. } => Reason::NotFound,
        ChangeError::NameTaken { .. } | ChangeError::AddressTaken { .. } | ChangeError::Same { .. } => Reason::AlreadyExists,
        ChangeError::NotSeen { .. } | ChangeError::Behind { .. } | ChangeError::UnderWay { .. } => Reason::NotReady,
        ChangeError::NoQuorum { .. } => Reason::NoQuorum,
        ChangeError::Superseded { .. } => Reason::Conflict,
        ChangeError::NotIn => Reason::NotMember,
        ChangeError::Full
        | ChangeError::LastVoter { .. }
        | ChangeError::NoVoter { .. }
        | ChangeError::NoLeader { .. }
        | ChangeError::Sizes { .. }
        | ChangeError::Static => Reason::Impossible,
    }
}
