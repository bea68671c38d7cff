//! What all kinds have in common: lists, patches, preconditions and deletion.

use super::*;

#[tokio::test(start_paused = true)]
async fn two_writers_lose_no_update() {
    let test = Test::new();
    test.create(CONFIG_MAPS, &config_map("a")).await;
    let count_up = async || {
        let (mut done, mut conflicts) = (0, 0);
        while done < 100 {
            let mut object = test.get(&format!("{CONFIG_MAPS}/a")).await;
            object["data"]["count"] =
                (object["data"]["count"].as_str().unwrap().parse::<u32>().unwrap() + 1).to_string().into();
            match test.send(&format!("PUT {CONFIG_MAPS}/a"), &object).await {
                (200, _) => done += 1,
                (409, _) => conflicts += 1,
                other => panic!("{other:?}"),
            }
        }
        conflicts
    };
    let (first, second) = tokio::join!(count_up(), count_up());
    assert!(first + second > 0, "the writers never met");
    assert_eq!(test.get(&format!("{CONFIG_MAPS}/a")).await["data"]["count"], "200");
}

#[tokio::test(start_paused = true)]
async fn simultaneous_patches_are_all_applied() {
    let test = Test::new();
    test.create(CONFIG_MAPS, &config_map("a")).await;
    let path = format!("{CONFIG_MAPS}/a");
    let add_key = async |index: u32| test.merge(&path, &json!({"data": {format!("key-{index}"): "x"}})).await;
    futures::future::join_all((0..20).map(add_key)).await;
    assert_eq!(test.get(&path).await["data"].as_object().unwrap().len(), 21);
}

#[tokio::test(start_paused = true)]
async fn pages_of_a_list_are_of_one_revision() {
    let test = Test::new();
    for name in ["a", "b", "c"] {
        test.create(CONFIG_MAPS, &config_map(name)).await;
    }
    let first = test.get(&format!("{CONFIG_MAPS}?limit=1")).await;
    test.delete(&format!("{CONFIG_MAPS}/b")).await;
    test.create(CONFIG_MAPS, &config_map("d")).await;
    let next = format!("{CONFIG_MAPS}?limit=5&continue={}", first["metadata"]["continue"].as_str().unwrap());
    let second = test.get(&next).await;
    assert_eq!([names_in(&first), names_in(&second)].concat(), ["a", "b", "c"]);
    assert_eq!(second["metadata"]["resourceVersion"], first["metadata"]["resourceVersion"]);
    tokio::time::sleep(Duration::from_secs(3600)).await;
    test.refused(410, &format!("GET {next}"), &Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn dry_run_and_unchanged_update_write_nothing() {
    let test = Test::new();
    let created = test.create(CONFIG_MAPS, &config_map("a")).await;
    let before = test.revision();
    assert_eq!(test.create(&format!("{VMS}?dryRun=All"), &vm("web")).await["metadata"]["name"], "web");
    test.delete(&format!("{CONFIG_MAPS}/a?dryRun=All")).await;
    assert_eq!(test.ok(&format!("PUT {CONFIG_MAPS}/a"), &created).await, created);
    assert_eq!(test.revision(), before);
}

#[tokio::test(start_paused = true)]
async fn preconditions_protect_a_newer_object() {
    let test = Test::new();
    let mut generated = config_map("");
    generated["metadata"] = json!({"generateName": "a-"});
    let old = test.create(CONFIG_MAPS, &generated).await;
    let path = format!("{CONFIG_MAPS}/{}", old["metadata"]["name"].as_str().unwrap());
    test.merge(&path, &json!({"data": {"count": "1"}})).await;
    test.refused(409, &format!("PUT {path}"), &old).await;
    for preconditions in [json!({"uid": "other"}), json!({"resourceVersion": old["metadata"]["resourceVersion"]})] {
        test.refused(409, &format!("DELETE {path}"), &json!({"preconditions": preconditions})).await;
    }
    test.ok(&format!("DELETE {path}"), &json!({"preconditions": {"uid": old["metadata"]["uid"]}})).await;
}

#[tokio::test(start_paused = true)]
async fn server_side_apply_removes_only_its_own_fields() {
    let test = Test::new();
    let apply = |manager: &str, data: Value| {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data});
        (format!("PATCH {CONFIG_MAPS}/a?fieldManager={manager} application/apply-patch+yaml"), object)
    };
    for (line, object) in [apply("one", json!({"own": "1", "shared": "1"})), apply("two", json!({"shared": "1"}))] {
        test.ok(&line, &object).await;
    }
    let (line, object) = apply("two", json!({"own": "2"}));
    assert_eq!(test.refused(409, &line, &object).await["details"]["causes"][0]["field"], ".data.own");
    let (line, object) = apply("one", json!({"new": "1"}));
    assert_eq!(test.ok(&line, &object).await["data"], json!({"shared": "1", "new": "1"}));
}

#[tokio::test(start_paused = true)]
async fn finalizer_of_a_dependent_holds_its_owner() {
    let test = Test::new();
    let owner = test.create(CONFIG_MAPS, &config_map("owner")).await;
    let mut dependent = owned_by(config_map("dependent"), &owner);
    dependent["metadata"]["finalizers"] = json!(["example.com/keep"]);
    test.create(CONFIG_MAPS, &dependent).await;
    test.delete(&format!("{CONFIG_MAPS}/owner?propagationPolicy=Foreground")).await;
    test.settle().await;
    for name in ["owner", "dependent"] {
        assert!(test.get(&format!("{CONFIG_MAPS}/{name}")).await["metadata"]["deletionTimestamp"].is_string());
    }
    test.merge(&format!("{CONFIG_MAPS}/dependent"), &json!({"metadata": {"finalizers": null}})).await;
    test.settle().await;
    assert_eq!(test.names(CONFIG_MAPS).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn dependents_live_as_long_as_any_owner() {
    let test = Test::new();
    let (a, b) = (test.create(CONFIG_MAPS, &config_map("a")).await, test.create(CONFIG_MAPS, &config_map("b")).await);
    let mut both = owned_by(config_map("of-both"), &a);
    let of_b = owned_by(config_map("of-b"), &b);
    both["metadata"]["ownerReferences"].as_array_mut().unwrap().push(of_b["metadata"]["ownerReferences"][0].clone());
    for object in [both, of_b, owned_by(config_map("of-a"), &a)] {
        test.create(CONFIG_MAPS, &object).await;
    }
    // As in Kubernetes, an owner in another namespace counts as missing.
    test.create("/api/v1/namespaces/shop/configmaps", &owned_by(config_map("far"), &b)).await;
    test.delete(&format!("{CONFIG_MAPS}/a")).await;
    test.settle().await;
    assert_eq!(test.names("/api/v1/configmaps").await, ["b", "of-b", "of-both"]);
    test.delete(&format!("{CONFIG_MAPS}/b?propagationPolicy=Orphan")).await;
    test.settle().await;
    assert!(test.get(&format!("{CONFIG_MAPS}/of-b")).await["metadata"]["ownerReferences"].is_null());
}

#[tokio::test(start_paused = true)]
async fn namespace_is_deleted_with_its_content() {
    let test = Test::new();
    test.create("/api/v1/namespaces/shop/configmaps", &config_map("a")).await;
    test.create(&VMS.replace("default", "shop"), &vm("web")).await;
    test.delete("/api/v1/namespaces/shop").await;
    test.settle().await;
    assert_eq!(test.names("/api/v1/namespaces").await, ["default"]);
    assert_eq!((test.cluster().vms.len(), test.cluster().kube.all().count()), (0, 0));
    test.refused(403, "DELETE /api/v1/namespaces/default", &Value::Null).await;
}

#[tokio::test(start_paused = true)]
async fn listed_object_equals_the_one_that_is_read() {
    let test = Test::new();
    let metadata = json!({"name": "a.b", "labels": {"x": "y"}, "finalizers": ["example.com/keep"]});
    test.create(CONFIG_MAPS, &json!({"metadata": metadata, "data": {"text": "\"ä\"\n"}})).await;
    test.delete(&format!("{CONFIG_MAPS}/a.b")).await;
    assert_eq!(test.get(CONFIG_MAPS).await["items"], json!([test.get(&format!("{CONFIG_MAPS}/a.b")).await]));
}
