//! Scenarios in an application's terms: places, needs and regulations.

use crate::verdicts::{RAFT, rejection, search};
use concur::{Need, RoundTripSource, RoundTrips, Scenario, System};
use concur_lab::{Requirements, SearchSpace, demonstrate};
use concur_regions::places;

#[test]
fn each_safeguard_prevents_an_anomaly() {
    for &need in Need::ALL {
        let demonstrations = demonstrate(need).unwrap();
        assert_eq!(demonstrations.is_empty(), need == Need::StaleIsFine);
        assert!(demonstrations.iter().all(|runs| runs.with.anomaly.is_none() && runs.without.anomaly.is_some()), "{demonstrations:#?}");
    }
}

#[test]
fn needs_select_the_cheapest_level_and_survive_a_rewrite() {
    for (keys, level) in [
        ("needs = 'Never sell an item twice'", "eventual"),
        ("needs = ['see-own-edits', 'never-go-back', 'watch']", "causal"),
        ("needs = ['see-own-edits', 'see-recent']", "strong"),
        ("needs = 'watch'", "strong"),
        ("needs = [], level = 'monotonic'", "monotonic"),
        ("level = 'strong'", "strong"),
        ("reads = 0.5", "monotonic"),
    ] {
        let text = format!("workload.needs = 'never-go-back'\n[[namespace]]\nname = 'a'\nworkload = {{ {keys} }}");
        let scenario = Scenario::from_toml(&text).unwrap();
        assert_eq!(scenario.namespaces[0].workload.as_ref().unwrap().read_level().name(), level, "{keys}");
        assert_eq!(Requirements::of(&Scenario::from_toml(&scenario.to_toml()).unwrap()), Requirements::of(&scenario), "{keys}");
    }
    let error = Scenario::from_toml("workload = { needs = 'see-own-edits', level = 'monotonic' }").unwrap_err();
    assert!(error.to_string().contains("`read-your-writes`"), "{error}");
}

#[test]
fn advice_follows_the_api_and_the_level_of_a_namespace() {
    let namespace = "clients.ohio = 1\n[[namespace]]\nname = 'a'\nreads = 'causal'\n";
    for (keys, index, fragment) in [
        ("needs = 'see-latest', api = 'zookeeper'", 0, "after a `sync`"),
        ("needs = 'see-own-edits', api = 'etcd'", 0, "concur-token"),
        ("needs = 'never-sell-twice'", 1, "conditional transactions"),
    ] {
        let requirements = Requirements::of(&Scenario::from_toml(&format!("workload = {{ {keys} }}\n{namespace}")).unwrap());
        assert!(requirements[index].consistency.contains(fragment), "{requirements:?}");
    }
    assert!(rejection(&format!("{namespace}workload.needs = 'see-latest'")).contains("does not meet the need"));
}

#[test]
fn places_have_estimated_round_trips_only_on_request() {
    for (name, country) in [("NEW_YORK", "US"), ("Nairobi", "KE"), ("Brazil", "BR"), ("bogota", "CO"), ("Valencia (ES)", "ES")] {
        assert_eq!(places::find(name).unwrap().country, country);
        assert!(matches!(
            RoundTrips::new(&[]).with_places().between(name, "us-east-1a").unwrap().source,
            RoundTripSource::Estimated { .. }
        ));
        assert_eq!(RoundTrips::new(&[]).between(name, "virginia"), None);
    }
    assert!(rejection("clients = { Nairobbi = 1, Lagos = 1 }").contains("did you mean `Nairobi`"));
}

#[test]
fn places_with_their_own_round_trips_hold_replicas() {
    let text = "clients = { Lagos = 1, Accra = 1 }\nlink = [{ between = ['Lagos', 'Accra'], round_trip = '9 ms' }]";
    assert_eq!(SearchSpace::new(&Scenario::from_toml(text).unwrap()).unwrap().regions, [0, 1]);
    for (goal, host_count) in [("", 1), ("candidates.survive = 'region'", 3)] {
        let scenario = Scenario::from_toml(&format!("clients.Boston = 1\n{goal}")).unwrap();
        assert_eq!(SearchSpace::new(&scenario).unwrap().regions.len(), host_count);
    }
}

#[test]
fn places_and_a_regulation_lead_to_cloud_regions() {
    let result = search(&format!("clients = {{ 'New York' = 3, Lagos = 1 }}\n{RAFT}[[namespace]]\nname = 'a'\njurisdiction = 'gdpr'"));
    let system = System::from_toml(&result.system_toml).unwrap();
    assert!(system.members.iter().all(|member| concur_regions::find(&member.region).is_some()));
    assert_eq!(system.namespaces[0].jurisdiction, "EEA");
    assert!(result.recommendations.iter().all(|namespace| namespace.critical_regions.is_empty()));
}

#[test]
fn regulations_defer_to_declared_jurisdictions() {
    for (name, declared, rule) in
        [("GDPR", "gdpr", "GDPR"), ("GDPR", "eu", "EU"), ("LGPD", "x", "BR"), ("CCPA", "x", "US"), ("ITAR", "x", "US")]
    {
        let text = format!("regions.own.jurisdiction = '{declared}'\n[[namespace]]\nname = 'a'\njurisdiction = '{name}'");
        let scenario = Scenario::from_toml(&text).unwrap();
        assert_eq!(scenario.system.namespaces[0].jurisdiction, rule);
        assert_eq!(Requirements::of(&scenario)[1].residency.contains("not legal advice"), rule != name);
        assert_eq!(System::from_toml(&text).unwrap_err().to_string().contains("suggested jurisdiction"), rule != name);
        assert!(!scenario.system.is_in_jurisdiction("frankfurt", name));
    }
}
