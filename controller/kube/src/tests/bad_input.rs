//! Bad requests get the `Status` that Kubernetes gives, and change nothing.

use super::*;

#[tokio::test(start_paused = true)]
async fn malformed_bodies_are_refused() {
    let test = Test::new();
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let level = |level: u8| format!("a{level}: &a{level} [{}]\n", vec![format!("*a{}", level - 1); 9].join(","));
    let aliases = format!("a0: &a0 [x]\n{}", (1..12).map(level).collect::<String>());
    let large = |bytes: usize| json!({"metadata": {"name": "a"}, "data": {"a": "x".repeat(bytes)}}).to_string();
    let cases: [(u16, &str, &[u8]); 13] = [
        (400, "application/json", b"{\"metadata\":"),
        (400, "application/json", b"[]"),
        (400, "application/json", b"{\"metadata\":{\"name\":\"\xff\"}}"),
        (400, "application/json", br#"{"metadata":{"name":"a"},"data":{"a":1}}"#),
        (400, "application/json", br#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"a"}}"#),
        (400, "application/json", br#"{"metadata":{"name":"a","namespace":"shop"}}"#),
        (400, "application/json", deep.as_bytes()),
        (400, "application/yaml", deep.as_bytes()),
        (400, "application/yaml", aliases.as_bytes()),
        (400, "application/yaml", b"metadata:\n\tname: a\n"),
        (400, "application/vnd.kubernetes.protobuf", b"k8s\0\x12\x7f\x0a"),
        (415, "text/plain", b"{}"),
        (422, "application/json", br#"{"metadata":{"name":"A/b"}}"#),
    ];
    for (code, media_type, body) in cases {
        test.refused_bytes(code, &format!("POST {CONFIG_MAPS} {media_type}"), body).await;
    }
    test.refused_bytes(422, &format!("POST {CONFIG_MAPS}"), large(1 << 20 | 1).as_bytes()).await;
    test.refused_bytes(413, &format!("POST {CONFIG_MAPS}"), large(3 << 20).as_bytes()).await;
}

#[tokio::test(start_paused = true)]
async fn unknown_paths_and_options_are_refused() {
    let test = Test::new();
    for (code, line) in [
        (404, "GET /apis/apps/v1/deployments".to_owned()),
        (404, "GET /api/v1/namespaces/default/widgets".to_owned()),
        (404, "POST /api/v1/namespaces/missing/configmaps".to_owned()),
        (404, format!("PUT {CONFIG_MAPS}/a")),
        (405, "POST /api/v1/nodes".to_owned()),
        (406, format!("GET {CONFIG_MAPS} application/json text/html")),
        (400, format!("GET {CONFIG_MAPS}?labelSelector=a+in+(")),
        (400, format!("GET {CONFIG_MAPS}?fieldSelector=data.a%3D1")),
        (400, format!("GET {CONFIG_MAPS}?limit=1&continue=x")),
        (400, format!("GET {CONFIG_MAPS}?resourceVersion=x")),
    ] {
        test.refused(code, &line, &config_map("a")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn patch_cannot_grow_without_limit() {
    let test = Test::new();
    test.create(CONFIG_MAPS, &config_map("a")).await;
    let doubling: Value =
        (0..60).map(|index| json!({"op": "copy", "from": "/data", "path": format!("/data/{index}")})).collect();
    let (before, line) = (test.revision(), format!("PATCH {CONFIG_MAPS}/a application/json-patch+json"));
    assert!([413, 422].contains(&test.send(&line, &doubling).await.0));
    assert_eq!(test.revision(), before);
}

#[tokio::test(start_paused = true)]
async fn unknown_fields_are_handled_as_the_client_asks() {
    let test = Test::new();
    let mut object = vm("web");
    object["spec"]["colour"] = "blue".into();
    let status = test.refused(400, &format!("POST {VMS}?fieldValidation=Strict"), &object).await;
    assert!(status["message"].as_str().unwrap().contains("spec.colour"), "{status}");
    for (validation, warning_count) in [("Warn", 1), ("Ignore", 0)] {
        let line = format!("POST {VMS}?dryRun=All&fieldValidation={validation}");
        let response =
            test.inner.request(Some(TestApi::operator()), &line, object.to_string().as_bytes()).await.unwrap();
        assert_eq!(
            (response.status().as_u16(), response.headers().get_all("Warning").iter().count()),
            (201, warning_count)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn yaml_works_as_people_save_it() {
    let test = Test::new();
    let saved =
        "\u{feff}# settings\r\napiVersion: v1\r\nkind: ConfigMap\r\nmetadata: {name: a}\r\ndata:\r\n  port: \"80\"\r\n";
    let (code, created) = test.send_bytes(&format!("POST {CONFIG_MAPS} application/yaml"), saved.as_bytes()).await;
    assert_eq!((code, &created["data"]), (201, &json!({"port": "80"})));
}

#[tokio::test(start_paused = true)]
async fn field_managers_are_limited() {
    let mut object = config_map("a");
    object["metadata"]["managedFields"] = vec![json!({"fieldsV1": {"f:data": {}}}); 33].into();
    Test::new().refused(422, &format!("POST {CONFIG_MAPS}"), &object).await;
}
