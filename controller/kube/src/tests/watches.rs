//! A watch gets every event, or an error.

use super::*;

/// Opens a watch that ends after ten minutes, and reads nothing yet.
pub(super) async fn open(test: &Test, path: &str, query: &str) -> crate::Response {
    let line = format!("GET {path}?watch=true&timeoutSeconds=600&{query}");
    test.inner.request(Some(test.client.clone()), &line, b"").await.unwrap()
}

pub(super) async fn events(response: crate::Response) -> Vec<Value> {
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    serde_json::Deserializer::from_slice(&bytes).into_iter().map(Result::unwrap).collect()
}

pub(super) fn summary(events: &[Value]) -> Vec<String> {
    let line = |event: &Value| {
        format!("{} {}", event["type"].as_str().unwrap(), event["object"]["metadata"]["name"].as_str().unwrap_or("-"))
    };
    events.iter().map(line).collect()
}

#[tokio::test(start_paused = true)]
async fn sleeping_watcher_gets_every_event() {
    let test = Test::new();
    let watch = open(&test, CONFIG_MAPS, "labelSelector=!hidden").await;
    test.create(CONFIG_MAPS, &config_map("a")).await;
    test.create("/api/v1/namespaces/shop/configmaps", &config_map("far")).await;
    for patch in [
        json!({"data": {"count": "1"}}),
        json!({"metadata": {"labels": {"hidden": ""}}}),
        json!({"metadata": {"labels": null}}),
    ] {
        test.merge(&format!("{CONFIG_MAPS}/a"), &patch).await;
    }
    test.delete(&format!("{CONFIG_MAPS}/a")).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(summary(&events(watch).await), ["ADDED a", "MODIFIED a", "DELETED a", "ADDED a", "DELETED a"]);
}

#[tokio::test(start_paused = true)]
async fn streaming_list_ends_with_a_bookmark() {
    let test = Test::new();
    test.create(CONFIG_MAPS, &config_map("a")).await;
    let query = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let watch = open(&test, CONFIG_MAPS, query).await;
    test.create(CONFIG_MAPS, &config_map("b")).await;
    let events = events(watch).await;
    assert_eq!(summary(&events[..4]), ["ADDED a", "BOOKMARK -", "ADDED b", "BOOKMARK -"]);
    assert_eq!(events[1]["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
}

#[tokio::test(start_paused = true)]
async fn watch_that_is_cut_anywhere_misses_nothing() {
    let test = Test::new();
    for name in ["a", "b", "c"] {
        test.create("/api/v1/namespaces/shop/configmaps", &config_map(name)).await;
    }
    let from = async |revision: &str| {
        events(open(&test, "/api/v1/configmaps", &format!("resourceVersion={revision}")).await).await
    };
    let before = test.revision().to_string();
    // One log entry deletes all three.
    test.delete("/api/v1/namespaces/shop").await;
    let all = from(&before).await;
    assert_eq!(summary(&all), ["DELETED a", "DELETED b", "DELETED c"]);
    for (index, event) in all.iter().enumerate() {
        let rest = from(event["object"]["metadata"]["resourceVersion"].as_str().unwrap()).await;
        assert!(rest.ends_with(&all[index + 1..]), "after {event}: {rest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_from_before_a_snapshot_is_gone() {
    let test = Test::new();
    let events = events(open(&test, CONFIG_MAPS, "resourceVersion=1").await).await;
    assert_eq!((summary(&events), &events[0]["object"]["code"]), (vec!["ERROR -".to_owned()], &json!(410)));
}
