//! The requests that create and update a namespace.

use super::cluster::quorums_to_proto;
use super::{
    name_list, pb, rule_from_proto, rule_to_proto, settings_from_proto, settings_to_proto, survival_from_proto, survival_to_proto,
};
use crate::DirectoryError::{self, Invalid};
use crate::{AdminRequest, NamespaceSpec, NamespaceUpdate, NamespaceView, Placement, QuorumChoice, QuorumOrder, RegionRule, Survival};
use concur_base::{Epoch, GroupId};
use concur_peers::{FIRST_STRATEGIES, GEOGRAPHY_LEVEL};
use pb::quorums::Rule;

/// The message of a creation; `None` if no message means the same, as for a rule that allows no region.
pub fn creation_to_proto(request: &AdminRequest) -> Option<pb::CreateNamespaceRequest> {
    let AdminRequest::CreateNamespace { id, name, kind, strategy, is_per_key, spec, members } = request.clone() else { return None };
    let ((replicas, survive), (jurisdiction, regions)) = (placement_to_proto(&spec.placement), rule_to_proto(spec.regions));
    let message = pb::CreateNamespaceRequest {
        name,
        id: id.0,
        kind,
        strategy,
        per_key: is_per_key,
        replicas,
        survive,
        members,
        jurisdiction,
        regions,
        observers: spec.observers.map(name_list),
        settings: settings_to_proto(spec.settings),
        ..Default::default()
    };
    (AdminRequest::try_from(message.clone()).as_ref() == Ok(request)).then_some(message)
}

/// The caller must honour or reject the fields that this skips.
impl TryFrom<pb::CreateNamespaceRequest> for AdminRequest {
    type Error = DirectoryError;

    fn try_from(message: pb::CreateNamespaceRequest) -> Result<Self, DirectoryError> {
        let pb::CreateNamespaceRequest {
            name,
            id,
            kind,
            strategy,
            per_key,
            replicas,
            survive,
            members,
            jurisdiction,
            regions,
            observers,
            settings,
            dry_run: _,
            include_cluster: _,
            allow: _,
        } = message;
        Ok(Self::CreateNamespace {
            id: GroupId(id),
            name,
            kind,
            strategy: if strategy.is_empty() { FIRST_STRATEGIES[0].into() } else { strategy },
            is_per_key: per_key,
            spec: NamespaceSpec {
                placement: placement_from_proto(replicas, survive, !members.is_empty())?.unwrap_or_default(),
                regions: rule_from_proto(jurisdiction, regions)?,
                observers: observers.map(|list| list.names.into_iter().collect()),
                settings: settings_from_proto(settings)?,
            },
            members,
        })
    }
}

/// The message of an update, without the namespace; `None` if no message means the same.
pub fn update_to_proto(update: &NamespaceUpdate) -> Option<pb::UpdateNamespaceRequest> {
    let NamespaceUpdate { placement, members, regions: rule, observers, settings } = update.clone();
    let (replicas, survive) = placement.as_ref().map(placement_to_proto).unwrap_or_default();
    let (any_region, (jurisdiction, regions)) = (rule == Some(RegionRule::Anywhere), rule_to_proto(rule.unwrap_or_default()));
    let message = pb::UpdateNamespaceRequest {
        replicas,
        survive,
        replace_newer_survive: survive.is_some(),
        members: members.unwrap_or_default(),
        pin: placement == Some(Placement::Pinned),
        jurisdiction,
        regions,
        any_region,
        observers: observers.map(name_list),
        settings: settings_to_proto(settings),
        ..Default::default()
    };
    (NamespaceUpdate::try_from(message.clone()).as_ref() == Ok(update)).then_some(message)
}

/// The caller must honour or reject the fields that this skips.
impl TryFrom<pb::UpdateNamespaceRequest> for NamespaceUpdate {
    type Error = DirectoryError;

    fn try_from(message: pb::UpdateNamespaceRequest) -> Result<Self, DirectoryError> {
        let pb::UpdateNamespaceRequest {
            replicas,
            survive,
            members,
            pin,
            jurisdiction,
            regions,
            any_region,
            observers,
            settings,
            name: _,
            id: _,
            intent_id: _,
            preferred_voters: _,
            quorum_order: _,
            replace_newer_survive: _,
            dry_run: _,
            include_cluster: _,
            allow: _,
        } = message;
        Ok(Self {
            placement: placement_from_proto(replicas, survive, pin)?,
            members: Some(members).filter(|members| !members.is_empty()),
            regions: match rule_from_proto(jurisdiction, regions)? {
                RegionRule::Anywhere => any_region.then_some(RegionRule::Anywhere),
                _ if any_region => return Err(Invalid("`any_region` excludes `jurisdiction` and `regions`".into())),
                rule => Some(rule),
            },
            observers: observers.map(|list| list.names),
            settings: settings_from_proto(settings)?,
        })
    }
}

/// Whether an update's `survive` may be the stand-in that a listing shows to an earlier release. [`check_blind_survive`] then decides.
pub fn has_blind_survive(message: &pb::UpdateNamespaceRequest) -> bool {
    let released_values = [pb::namespace::Survival::Node, pb::namespace::Survival::Region].map(i32::from);
    !message.replace_newer_survive && message.survive.is_some_and(|survive| released_values.contains(&survive))
}

/// Checks that the sender of a [blind](has_blind_survive) update can have seen the `survive` that it replaces.
///
/// # Errors
///
/// [`DirectoryError::Invalid`] if the namespace has a value that earlier releases do not know.
pub fn check_blind_survive(namespace: &NamespaceView) -> Result<(), DirectoryError> {
    let Placement::Planned { survive: survive @ (Survival::Zone | Survival::EitherRegion), .. } = namespace.spec.placement else {
        return Ok(());
    };
    Err(Invalid(
        format!(
            "`{}` has `survive = \"{}\"`, which this request would erase, and which a client below feature level {GEOGRAPHY_LEVEL} cannot \
         see; upgrade the client. In a call of your own, set `replace_newer_survive` to confirm the change",
            namespace.keyspace.as_ref().unwrap_or(&namespace.name),
            survive.name()
        )
        .into(),
    ))
}

impl From<QuorumOrder> for pb::QuorumOrder {
    fn from(order: QuorumOrder) -> Self {
        Self { epoch: order.epoch.0, quorums: Some(quorums_to_proto(order.quorums)) }
    }
}

impl TryFrom<pb::QuorumOrder> for QuorumOrder {
    type Error = DirectoryError;

    fn try_from(message: pb::QuorumOrder) -> Result<Self, DirectoryError> {
        let quorums = message.quorums.unwrap_or_default();
        let quorums = match (quorums.rule(), quorums.prepare, quorums.accept, quorums.fast) {
            (Rule::Majority, None, None, None) => QuorumChoice::Majority,
            (Rule::ByRegion, None, None, None) => QuorumChoice::ByRegion,
            (Rule::Sizes, Some(prepare), Some(accept), Some(fast)) => {
                QuorumChoice::Sizes { prepare: prepare.into(), accept: accept.into(), fast: fast.into() }
            }
            _ => return Err(Invalid("the rule of an order must be MAJORITY or BY_REGION without sizes, or SIZES with all three".into())),
        };
        Ok(Self { epoch: Epoch(message.epoch), quorums })
    }
}

pub(super) fn placement_to_proto(placement: &Placement) -> (Option<u32>, Option<i32>) {
    match *placement {
        Placement::Pinned => (None, None),
        Placement::Planned { replicas, survive } => (Some(replicas), Some(survival_to_proto(survive))),
    }
}

pub(super) fn placement_from_proto(
    replicas: Option<u32>,
    survive: Option<i32>,
    is_pinned: bool,
) -> Result<Option<Placement>, DirectoryError> {
    if replicas.is_none() && survive.is_none() {
        return Ok(is_pinned.then_some(Placement::Pinned));
    }
    if is_pinned {
        return Err(Invalid("pinned members exclude `replicas` and `survive`".into()));
    }
    let survive = survival_from_proto(survive.unwrap_or_default())?;
    Ok(Some(Placement::Planned { replicas: replicas.unwrap_or(survive.default_replicas()), survive }))
}
