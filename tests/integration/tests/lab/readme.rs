//! The first commands of the README work as they are printed, in a lab like that of `./x lab up`.

use berth_integration::{World, checkout};

use crate::migration::wait_until_host_can_migrate;

/// The first block of this language after the heading of the first session.
fn first_block<'a>(readme: &'a str, language: &str) -> &'a str {
    let (_, section) = readme.split_once("\n## First session\n").unwrap();
    let (_, block) = section.split_once(&format!("```{language}\n")).unwrap();
    block.split_once("```").unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn first_session_works_as_printed() {
    let (world, directory) = (World::up(2).await, tempfile::tempdir().unwrap());
    world.add_idle_image().await;
    for host in world.hosts() {
        wait_until_host_can_migrate(&world, &host).await;
    }
    let readme = std::fs::read_to_string(checkout().join("README.md")).unwrap();
    std::fs::write(directory.path().join("vm.yaml"), first_block(&readme, "yaml")).unwrap();
    let mut commands: Vec<_> =
        first_block(&readme, "console").lines().filter_map(|line| line.strip_prefix("$ ")).collect();
    assert!(commands.iter().any(|command| command.starts_with("berth vm migrate")), "{commands:?}");
    commands.push("berth apply -f vm.yaml --wait");
    for command in commands {
        let mut script = command.to_owned();
        if command.starts_with("berth vm console") {
            // On a terminal, where the user presses Ctrl-].
            script = format!("printf '\\035\\n' | script -qec '{command}' /dev/null");
        }
        let done = world.cli().run_script(directory.path(), &script).await;
        assert_eq!(done.exit, Some(0), "{done:#?}");
    }
}
