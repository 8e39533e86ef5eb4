//! Tests of parsing and ordering the addresses of coordinators.

use super::*;

fn parse_error(text: &str) -> String {
    text.parse::<Endpoints>().unwrap_err().to_string()
}

#[test]
fn one_address_is_a_list_of_one() {
    let endpoints: Endpoints = "http://127.0.0.1:7700".parse().unwrap();
    assert_eq!(endpoints.addresses().len(), 1);
    assert_eq!(endpoints.to_string(), "http://127.0.0.1:7700");
}

#[test]
fn list_round_trips_and_drops_duplicates() {
    let text = "http://a:7700, http://b:7700,http://a:7700/";
    let list: Endpoints = text.parse().unwrap();
    assert_eq!(list.to_string(), "http://a:7700,http://b:7700");
    let reparsed: Endpoints = list.to_string().parse().unwrap();
    assert_eq!(reparsed.addresses(), list.addresses());
}

#[test]
fn parse_errors_name_the_problem() {
    assert!(parse_error("").contains("no coordinator address was given"));
    assert!(parse_error("http://a:7700,").contains("\"\" is not a valid coordinator address"));
    assert!(parse_error("http://a:7700,b:7700").contains("\"b:7700\""));
    let many: Vec<String> = (1..=17).map(|port| format!("http://a:{port}")).collect();
    assert!(
        parse_error(&many.join(",")).contains("17 coordinator addresses exceed the limit of 16")
    );
}

#[test]
fn clones_share_the_leader_and_clearing_needs_its_address() {
    let list: Endpoints = "http://a:1,http://b:1".parse().unwrap();
    let [a, b] = [list.addresses()[0].clone(), list.addresses()[1].clone()];
    list.clone().set_leader(&b);
    assert_eq!(list.leader(), Some(b.clone()));
    list.clear_leader(&a);
    assert_eq!(list.leader(), Some(b.clone()));
    list.clone().clear_leader(&b);
    assert_eq!(list.leader(), None);
}

#[test]
fn unreachable_coordinator_is_tried_last_until_it_leads_again() {
    let list: Endpoints = "http://a:1,http://b:1,http://c:1".parse().unwrap();
    let [a, b, c] = [0, 1, 2].map(|index| list.addresses()[index].clone());
    list.set_leader(&a);
    list.clone().mark_unreachable(&a);
    assert_eq!(list.leader(), None);
    assert_eq!(list.in_try_order(), [b.clone(), c.clone(), a.clone()]);
    list.set_leader(&a);
    assert_eq!(list.in_try_order(), [a, b, c]);
}
