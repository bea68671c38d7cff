//! Networks across three hosts, seen from real guests. Booting them takes most of the time, so one test checks many things.

mod refusals;
pub(crate) mod services;
mod soak;

use std::fmt::Write as _;
use std::time::Duration;

use berth_integration::{World, print_duration, wait_until};
use berth_proto::v1;

use crate::{BOOT_TIMEOUT, DOMAIN_CHANGE_TIMEOUT};

/// A shell on port 23, an echo on port 7, and the guest's name on port 80. `tiny` has no DHCPv6 client.
const USER_DATA: &str = r#"#!/bin/sh
set -x
while ! ip -6 addr add "$(nslookup -type=AAAA "$(hostname)" | awk '/^Address: f/ { print $2 }')/64" dev eth0; do sleep 1; done
while ip -6 addr | grep tentative; do usleep 300000; done
nc -ll -p 7 -e cat &
nc -ll -p 80 -e hostname &
nc -ll -p 23 -e sh &
"#;

/// A VM that the test can run commands in, through its host.
#[derive(Clone)]
struct Guest<'a> {
    world: &'a World,
    name: &'static str,
    host: &'static str,
    v4: String,
    v6: String,
}

impl<'a> Guest<'a> {
    /// `more` are further arguments of `berth vm create`.
    async fn create(world: &'a World, name: &'static str, host: &'static str, more: &str) -> Self {
        // Guests are created at once, and a command would find a shared file empty while the next writes it.
        let user_data = world.lab().state_dir().join(format!("user-data-{name}"));
        std::fs::write(&user_data, USER_DATA).unwrap();
        let line = format!(
            "vm create {name} --image tiny --cpus 1 --memory 128MiB --performance density --on-hosts name={host} \
             --user-data {} {more}",
            user_data.display()
        );
        let vm = world.cli().run_json(&line.split_whitespace().collect::<Vec<_>>()).await;
        let project = vm["metadata"]["project"].as_str().unwrap().into();
        let request = v1::GetVmRequest { project, name: name.into(), ..v1::GetVmRequest::default() };
        let v1::NicAddress { v4, v6, .. } =
            world.api("c1").send_ok(request).await.vm.unwrap().nics.remove(0).address.unwrap();
        Self { world, name, host, v4, v6 }
    }

    fn try_run(&self, script: &str) -> Result<String, String> {
        let client = r#"exec 3<> "/dev/tcp/$0/23" && printf '%s\necho end\n' "$1" >&3 && sed '/^end$/Q' <&3"#;
        let arguments = ["timeout", "3000", "bash", "-c", client, &self.v4, script];
        self.world
            .lab()
            .exec_in(self.host, &arguments)
            .map(|output| output.trim().into())
            .map_err(|reason| reason.to_string())
    }

    fn run(&self, script: &str) -> String {
        self.try_run(script).unwrap()
    }

    async fn wait_until_booted(&self) {
        wait_until(&format!("{} has booted", self.name), BOOT_TIMEOUT, async || self.try_run("true")).await;
    }

    async fn wait_for_output(&self, script: &str, expected: &str) -> Duration {
        let check = async || Some(self.run(script)).filter(|observed| observed != expected).map_or(Ok(()), Err);
        wait_until(&format!("{script:?} prints {expected:?}"), DOMAIN_CHANGE_TIMEOUT, check).await.1
    }

    /// Runs commands, each with whether it must succeed. Those that must fail wait for their timeouts together.
    fn assert_results(&self, commands: &[(String, bool)]) {
        let mut script = String::new();
        for (command, works) in commands {
            let (test, end) = if *works { ("!", "") } else { ("", "&") };
            _ = writeln!(
                script,
                "if {test} ({command}) > /dev/null 2>&1 < /dev/null; then echo \"{command}\"; fi {end}"
            );
        }
        assert_eq!(self.run(&(script + "wait")), "", "these commands have the wrong result in {}", self.name);
    }
}

/// A ping, a TCP connection and a UDP packet to an address.
fn probes(address: &str, works: bool) -> [(String, bool); 3] {
    let (seconds, version) = (if works { 20 } else { 2 }, if address.contains(':') { "6" } else { "" });
    [
        format!("ping -c 1 -W {seconds} {address}"),
        format!("nc -w {seconds} {address} 80"),
        format!("traceroute{version} -n -m 1 -q 1 -w {seconds} {address} | grep -F ' 1  {address} '"),
    ]
    .map(|command| (command, works))
}

async fn berth(world: &World, line: &str) -> String {
    world.cli().run_ok(&line.split(' ').collect::<Vec<_>>()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_on_three_hosts_form_one_network() {
    let world = World::up(3).await;
    world.add_tiny_image().await;
    berth(&world, "network create default --subnet 10.128.0.0/20").await;
    berth(&world, "project create other").await;
    for host in world.hosts() {
        berth(&world, &format!("host update {host} --label name={host}")).await;
    }
    let (client, near, far, outsider) = tokio::join!(
        Guest::create(&world, "client", "h1", "--label app=client"),
        Guest::create(&world, "near", "h1", "--label app=web"),
        Guest::create(&world, "far", "h2", "--label app=web"),
        Guest::create(&world, "stranger", "h1", "--project other"),
    );
    for guest in [&client, &near, &far, &outsider] {
        guest.wait_until_booted().await;
    }
    let shown = berth(&world, "network show default").await;
    assert!(shown.contains("├─ h1  2 NICs\n  └─ h2  1 NIC\n"), "{shown}");
    let listed = berth(&world, "vm list").await;
    assert!(listed.contains(&client.v4), "{listed}");

    check_what_guests_may_do(&client, [&near, &far], &outsider).await;
    berth(&world, "vm delete stranger --project other").await;
    check_transfer(&client, &far);
    check_connections_survive_failures(&client, &far).await;
    let far = check_vm_is_found_on_its_new_host(&client, &far).await;
    services::check_policies(&client, [&near, &far]).await;
    services::check_further_addresses(&client, [&near, &far]).await;
    services::check_load_balancer([&near, &far]).await;
}

/// The table "Packet filter" of the manual, for pairs on one host and on two.
async fn check_what_guests_may_do(client: &Guest<'_>, friends: [&Guest<'_>; 2], outsider: &Guest<'_>) {
    let network = client.world.cli().run_json(&["network", "show", "default"]).await;
    let [gateway, gateway_v6] = ["gatewayV4", "gatewayV6"].map(|key| network["status"][key].as_str().unwrap());
    let host = client.world.lab().member("h1").unwrap().api_address().ip();
    let mut commands = vec![
        ("grep -x 1450 /sys/class/net/eth0/mtu".to_owned(), true),
        (format!("nc -w 2 {host} 7443"), false),
        ("ping -c 1 -W 2 169.254.169.254".to_owned(), false),
    ];
    for address in [gateway, gateway_v6] {
        commands.extend([(format!("ping -c 1 -W 20 {address}"), true), (format!("nc -w 2 {address} 7443"), false)]);
    }
    for (guests, project, works) in [(&friends[..], "default", true), (&[outsider], "other", false)] {
        for Guest { name, v4, v6, .. } in guests {
            for address in [v4, v6] {
                commands.extend(probes(address, works));
                commands.push((format!("nslookup {name}.{project}.berth.internal | grep -wF {address}"), works));
            }
        }
    }
    client.assert_results(&commands);
    friends[1].assert_results(&[probes(&outsider.v4, false), probes(&outsider.v6, false)].concat());

    // No answer would come back in any case, so the receivers count.
    let (forged_v4, forged_v6) = (format!("{gateway}00"), format!("{gateway_v6}00"));
    let received = || friends.map(|friend| friend.run("grep -e ^Icmp: -e Icmp6InEchos /proc/net/snmp /proc/net/snmp6"));
    let before = received();
    client.run(&format!("ip addr add {forged_v4}/32 dev eth0; ip addr add {forged_v6}/128 dev eth0"));
    client.wait_for_output("ip addr | grep -c tentative", "0").await;
    let ping = |from: &str, to: &str| (format!("ping -c 1 -W 2 -I {from} {to}"), false);
    client.assert_results(&friends.map(|to| [ping(&forged_v4, &to.v4), ping(&forged_v6, &to.v6)]).concat());
    client.run(&format!("ip addr del {forged_v4}/32 dev eth0; ip addr del {forged_v6}/128 dev eth0"));
    assert_eq!(received(), before);
}

fn check_transfer(client: &Guest<'_>, far: &Guest<'_>) {
    let mebibytes = std::env::var("BERTH_TRANSFER_MIB").map_or(4, |text| text.parse().unwrap());
    let data = format!("for _ in $(seq {mebibytes}); do cat /run/random; done");
    let expected = far.run(&format!(
        "head -c 1048576 /dev/urandom > /run/random; nc -ll -p 81 -e sh -c '{data}' > /dev/null &\n{data} | md5sum"
    ));
    let started = std::time::Instant::now();
    // With an empty input, nc would end before the data.
    let receive = format!("nc {} 81 -e sh -c 'md5sum > /run/sum' && cat /run/sum", far.v4);
    assert_eq!(client.run(&receive), expected);
    print_duration(&format!("{mebibytes} MiB between hosts"), started.elapsed());
}

async fn check_connections_survive_failures(client: &Guest<'_>, far: &Guest<'_>) {
    let world = client.world;
    for (family, address) in [(4, &far.v4), (6, &far.v6)] {
        client.run(&format!("mkfifo /run/in{family}; nc {address} 7 <> /run/in{family} > /run/out{family} &"));
    }
    let assert_connected = async |event: &str| {
        client.run(&format!("echo {event} > /run/in4; echo {event} > /run/in6"));
        client.wait_for_output("tail -qn 1 /run/out4 /run/out6", &format!("{event}\n{event}")).await;
    };
    assert_connected("start").await;
    let leader = world.leader().await;
    world.kill9(&leader);
    world.leader().await;
    assert_connected("leader-change").await;
    world.controllers().iter().filter(|name| **name != leader).for_each(|name| world.kill9(name));
    assert_connected("no-controllers").await;
    for host in [client.host, far.host] {
        world.kill9(host);
        assert_connected(&format!("no-daemon-{host}")).await;
        world.start(host);
    }
    client.run("ip neigh flush dev eth0");
    client.wait_for_output(&format!("nslookup {} | grep -cwF {}", far.name, far.v4), "1").await;
    assert_connected("daemons-without-controllers").await;
    world.controllers().iter().for_each(|name| world.start(name));
    world.leader().await;
    assert_connected("all-back").await;
}

async fn check_vm_is_found_on_its_new_host<'a>(client: &Guest<'a>, old: &Guest<'a>) -> Guest<'a> {
    let (world, lab) = (client.world, client.world.lab());
    berth(world, &format!("vm delete {}", old.name)).await;
    let new = Guest::create(world, old.name, "h3", &format!("--label app=web --network default,ip={}", old.v4)).await;
    let entry = format!("dst {} ", lab.member("h3").unwrap().api_address().ip());
    let ((), took) = wait_until("h1 sends to h3", DOMAIN_CHANGE_TIMEOUT, async || {
        let entries = lab.exec_in("h1", &["bridge", "fdb"]).unwrap();
        if entries.contains(&entry) { Ok(()) } else { Err(entries) }
    })
    .await;
    print_duration("from the start of a VM until another host sends to it", took);
    new.wait_until_booted().await;
    client.assert_results(&[probes(&new.v4, true), probes(&new.v6, true)].concat());
    new
}
