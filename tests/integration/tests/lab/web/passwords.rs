//! Passwords, and which sessions create credentials. Passkeys need a browser, and are in `web/e2e`.

use std::time::SystemTime;

use super::*;

const PASSWORD: &str = "correct horse battery";
const CODE_SECRET: &str = "GEZDGNBVGY3TQOJQGEZDGNBVGY3TQOJQ";
const RECOVERY_CODE: &str = "aaaa-bbbb-cccc-dddd";
const CONFIRMATION: u8 = 99;

fn current_code() -> String {
    let codes =
        totp_rs::Builder::new().with_secret(totp_rs::Secret::try_from_base32(CODE_SECRET).unwrap()).build().unwrap();
    codes.generate(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()).to_string()
}

fn proof(account: &str, password: &str, code: &str, known_browser: &str) -> Proof {
    let [account, password, code, known_browser] = [account, password, code, known_browser].map(String::from);
    Proof::Password(v1::PasswordProof { account, password, code, known_browser })
}

async fn log_in_and_confirm(anonymous: &Page, number: u8, proof: Proof) -> Page {
    let request =
        v1::OpenSessionRequest { secret: secret(number), proof: Some(proof), confirmation: secret(CONFIRMATION) };
    let opened: v1::OpenSessionResponse = anonymous.call("LoginService/OpenSession", &request).await.unwrap();
    let mut page = anonymous.clone();
    page.token = opened.token;
    page
}

async fn set_password(page: &Page, confirmation: String) -> Result<v1::LoginsAnswer, String> {
    let (password, code_secret, recovery_codes) = (PASSWORD.into(), CODE_SECRET.into(), vec![RECOVERY_CODE.into()]);
    let request = v1::SetPasswordRequest {
        write: None,
        confirmation,
        password,
        code_secret,
        code: current_code(),
        recovery_codes,
    };
    page.call("SessionService/SetPassword", &request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn password_admits_only_its_owner() {
    let world = World::up_with_empty_machines(1, 0, 0).await;
    let (admin, anonymous) = (world.cli(), Page::of(&world, "c1"));
    create_accounts(&world, "viewer@default").await;
    let token = admin.run_ok(&["token", "create", "bo"]).await;
    let by_token = log_in_and_confirm(&anonymous, 1, Proof::ApiToken(token.trim().into())).await;
    assert_eq!(set_password(&by_token, secret(CONFIRMATION)).await.unwrap_err(), "BE-4003");

    let invite = async |account| {
        let invited = admin.run_json(&["account", "invite", account]).await;
        Proof::LinkCode(invited["link"].as_str().unwrap().split_once("#code=").unwrap().1.into())
    };
    for (account, number, works_twice) in [("admin", 10, true), ("bo", 20, false)] {
        let invitation = invite(account).await;
        anonymous.log_in(secret(number), invitation.clone()).await.unwrap();
        assert_eq!(anonymous.log_in(secret(number + 1), invitation).await.is_ok(), works_twice);
    }
    let unused = invite("bo").await;
    let page = log_in_and_confirm(&anonymous, 3, invite("bo").await).await;
    for stolen in [String::new(), secret(3)] {
        assert_eq!(set_password(&page, stolen).await.unwrap_err(), "BE-4003");
    }
    let known = set_password(&page, secret(CONFIRMATION)).await.unwrap().known_browser;
    let refusal = async |proof| anonymous.log_in(secret(4), proof).await.err().unwrap();
    assert_eq!([by_token.who().await.unwrap_err(), refusal(unused).await], ["BE-4011"; 2]);
    assert_eq!(refusal(proof("bo", "another password", &current_code(), "")).await, "BE-4014");
    assert_eq!(refusal(proof("bo", PASSWORD, "", "")).await, "BE-4014");

    let before = world.api("c1").last_requested_revision().await;
    for account in ["bo", "admin", "nobody"] {
        let guesses = (0..12).map(|_| refusal(proof(account, "guess", "123456", "made up")));
        let mut answers: Vec<_> = futures::stream::iter(guesses).buffered(2).collect().await;
        answers.sort();
        answers.dedup();
        assert_eq!(answers, ["BE-4014", "BE-4015"], "{account}");
    }
    assert_eq!(world.api("c1").last_requested_revision().await, before);

    for (number, code) in [(5, current_code()), (6, RECOVERY_CODE.to_uppercase())] {
        let once = proof(" Bo", PASSWORD, &code, &known);
        assert_eq!(anonymous.log_in(secret(number), once.clone()).await.unwrap().who().await.unwrap(), "operator/bo");
        assert_eq!(refusal(once).await, "BE-4014");
    }
    admin.run_ok(&["account", "remove-login", "bo", "--password"]).await;
    assert_eq!(page.who().await.unwrap_err(), "BE-4011", "the session that has set it ends too");
    set_password(&log_in_and_confirm(&anonymous, 7, invite("bo").await).await, secret(CONFIRMATION)).await.unwrap();
    admin.run_ok(&["auth", "revoke", "operator/bo"]).await;
    assert!(!admin.run_ok(&["account", "list", "--output", "json"]).await.contains("logins"));
}
