//! The examples at the end of the help. A test parses each of them.

/// The path of a command, and whole command lines.
pub(super) const EXAMPLES: &[(&str, &[&str])] = &[
    (
        "berth",
        &[
            "berth image create debian-13 --url https://files.example/debian-13.qcow2",
            "berth vm create web-1 --image debian-13 --cpus 2 --memory 4GiB --label app=web",
            "berth vm list -l app=web",
            "berth vm ssh debian@web-1",
            "berth apply -f shop/ --dry-run",
        ],
    ),
    (
        "berth vm",
        &[
            "berth vm create web-1 --image debian-13 --instancetype standard-2",
            "berth vm show web-1",
            "berth vm console web-1",
        ],
    ),
    (
        "berth vm create",
        &[
            "berth vm create web-1 --image debian-13 --cpus 2 --memory 4GiB --user-data web.yaml",
            "berth vm create web-2 --image debian-13 --instancetype standard-2 --apart host:app=web",
            "berth vm create -f web.yaml",
        ],
    ),
    ("berth export", &["berth export", "berth export --project shop --kind Network,NetworkPolicy"]),
    ("berth silence create", &["berth silence create --object h2 --for 4h --comment 'new mainboard'"]),
    (
        "berth receiver set",
        &[
            "berth receiver set ops --url smtp://mail.example --from berth@example.org --to ops@example.org",
            "berth receiver set pager --url https://pager.example/berth --min-severity critical",
        ],
    ),
    ("berth sso set", &["berth sso set --issuer https://id.example --client-id berth --role ops=cluster-admin"]),
    (
        "berth vm import",
        &[
            "berth vm import web.ova --dry-run",
            "berth vm import web.ova --map-network 'VM Network=lan,ip=10.20.0.9'",
            "berth vm import db.xml --name db-1 --halted",
        ],
    ),
    (
        "berth vm update",
        &["berth vm update web-1 --memory 8GiB --restart", "berth vm update web-1 --label tier=front --drop on-hosts"],
    ),
    (
        "berth vm usage",
        &[
            "berth vm usage web-1 --last 1d",
            "berth vm usage web-1 --from '2026-12-21 14:00' --until '2026-12-21 16:00'",
            "berth vm usage web-1 --last 7d --step 1h -o csv",
        ],
    ),
    ("berth vm migrate", &["berth vm migrate web-1 --dry-run", "berth vm migrate web-1 --to h2"]),
    ("berth apply", &["berth apply -f shop/ --dry-run", "berth apply -f network.yaml -f vms.yaml --wait"]),
    ("berth delete", &["berth delete -f shop/", "berth delete -f vms.yaml --yes"]),
    ("berth edit", &["berth edit vm web-1 --restart"]),
    (
        "berth update",
        &[
            "berth update settings --source https://files.example/berth --window 'Sat 22:00-04:00'",
            "berth update start --dry-run",
            "berth update resume --skip h7",
        ],
    ),
    (
        "berth host",
        &["berth host add h4", "berth host update h4 --zone east --label gpu=a100", "berth host list -l gpu"],
    ),
    (
        "berth host drain",
        &["berth host drain h1 --dry-run", "berth host drain h1 --deadline 30m", "berth host drain h1 --cancel"],
    ),
    (
        "berth host bmc",
        &[
            "berth secret create bmc --project infra --file user-and-password.txt",
            "berth host bmc set h1 --url https://h1-bmc.example --secret infra/bmc",
            "berth host bmc set h2 --url ipmi://h2-bmc.example --secret infra/bmc",
        ],
    ),
    ("berth host power", &["berth host power h1", "berth host power h1 on"]),
    (
        "berth ha",
        &[
            "berth ha enable --reserve 1",
            "berth vm update web-1 --protection on",
            "berth ha explain web-1",
            "berth ha suspend --for 1h",
        ],
    ),
    ("berth migration", &["berth migration list -A", "berth migration show web-1", "berth migration cancel web-1"]),
    (
        "berth migration settings",
        &[
            "berth migration settings --max-per-host 4 --bandwidth 500MiB",
            "berth migration settings --rebalance automatic --busy-cpu 80%",
        ],
    ),
    (
        "berth migration policy",
        &[
            "berth migration policy create databases -l app=db --max-downtime 100ms --streams 8",
            "berth migration policy update databases --on-stall pause --drop streams",
        ],
    ),
    (
        "berth budget",
        &["berth budget create web -l app=web --max-unavailable 1", "berth budget update web --min-available 75%"],
    ),
    (
        "berth appliance",
        &[
            "berth appliance show h1 --settings",
            "berth appliance configure h1 --file h1.toml",
            "berth appliance replace-disk h1 /dev/sdb",
        ],
    ),
    (
        "berth ceph",
        &[
            "berth ceph init h1 h2 h3",
            "berth ceph add-disk h1 /dev/sdb",
            "berth ceph add-disk h2 /dev/sdb --erase /dev/sdb",
            "berth ceph status",
        ],
    ),
    ("berth proposals", &["berth proposals", "berth proposals --execute"]),
    ("berth host usage", &["berth host usage h1 --last 1d", "berth host usage h1 --last 7d --step 1h -o csv"]),
    ("berth history", &["berth history vm web-1", "berth history vm web-1 --revision 120"]),
    ("berth audit", &["berth audit list --actor ada", "berth audit verify"]),
    (
        "berth volume",
        &["berth volume create data --size 20GiB", "berth vm disk attach web-1 data", "berth volume resize data 40GiB"],
    ),
    (
        "berth volume create",
        &[
            "berth volume create data --size 20GiB --class fast",
            "berth volume create data-copy --from-volume data",
            "berth volume create old-root --from-snapshot monday --from-volume vm/web-1",
        ],
    ),
    (
        "berth image",
        &["berth image create appliance --file appliance.vmdk.xz --label os=linux", "berth image list -l os=linux"],
    ),
    (
        "berth image create",
        &[
            "berth image create debian-13 --url https://files.example/debian-13.qcow2",
            "berth image create fedora --registry registry.example/disks/fedora:42",
            "berth image create appliance --file appliance.vmdk.xz",
            "berth image create web-1.4 --from-volume vm/web-1 --private --project shop",
        ],
    ),
    (
        "berth snapshot",
        &[
            "berth snapshot create before-upgrade --vm web-1",
            "berth snapshot restore before-upgrade",
            "berth snapshot clone before-upgrade web-test",
            "berth snapshot export before-upgrade web-1.qcow2 --volume vm/web-1",
        ],
    ),
    (
        "berth backup",
        &[
            "berth pool create vault --kind backup-directory --path /mnt/backups",
            "berth backup create web-1-monday --vm web-1",
            "berth backup restore web-1-monday",
            "berth backup restore web-1-monday --name web-2 --halted",
            "berth backup schedule create nightly -l backup=daily --at 02:00 --keep-daily 7",
            "berth backup extract /mnt/backups web-1-monday web-1.raw",
        ],
    ),
    ("berth pool", &["berth pool create fast --kind directory --path /srv/nvme", "berth pool show fast"]),
    (
        "berth pool create",
        &[
            "berth pool create fast --kind directory --path /srv/nvme",
            "berth pool create nfs --kind shared-directory --path /mnt/nfs",
            "berth pool create thin --kind lvm-thin --thin-pool vg0/vms",
            "berth pool create nas --kind shared-directory --nfs 10.0.0.9:/tank/vms",
            "berth pool create array --kind shared-lvm --device wwn-0x6001405a --portal 10.0.0.9 --target iqn.2005-10.com.example:vms",
            "berth pool create ceph --kind rbd --ceph-pool vms --monitor 10.0.0.1,10.0.0.2 --secret ceph-key",
            "berth pool create san --kind block --device wwn-0x6001405a --device wwn-0x6001405b",
            "berth pool create vault --kind backup-directory --path /mnt/backups",
            "berth pool create offsite --kind s3 --url https://s3.example/backups --secret s3-keys",
        ],
    ),
    ("berth storageclass", &["berth storageclass create fast --pool nvme --max-size 500GiB --default"]),
    ("berth job", &["berth job list -A"]),
    ("berth instancetype", &["berth instancetype create db-8 --cpus 8 --memory 64GiB"]),
    ("berth preference", &["berth preference create windows --system windows --firmware secure-boot --tpm"]),
    (
        "berth project",
        &[
            "berth project create shop --quota vms=10,memory=256GiB --label team=sales",
            "berth project update shop --label team=ops",
            "berth project list -l team=sales",
        ],
    ),
    ("berth secret", &["berth secret create web-seed --file user-data.yaml"]),
    (
        "berth account",
        &[
            "berth account create bo --role operator@shop",
            "berth account update bo --grant viewer@bank --revoke operator@shop",
            "berth account invite bo",
        ],
    ),
    ("berth role", &["berth role create starter --right vm.read,vm.power"]),
    ("berth auth", &["berth auth whoami", "berth auth can-i vm.create --project shop"]),
    ("berth authority", &["berth authority show"]),
    ("berth token", &["berth token create ci --valid-for 90d"]),
    ("berth login", &["berth login --endpoint c1.example:7440 --token TOKEN"]),
    ("berth web", &["berth web", "berth web --print --server localhost:7440", "berth web session list"]),
    (
        "berth kube",
        &[
            "berth kube create prod --image kube-node --control-plane 3 --workers 5",
            "berth kube update prod --pool large,count=2,memory=64GiB,taint=large:NoSchedule",
            "berth kube update prod --csi-storage-class standard --addon ingress.yaml",
            "berth kube upgrade prod --image kube-node-1-35",
            "berth kube scale prod --pool workers --workers 8",
            "berth kube kubeconfig prod --valid-for 8h --file prod.kubeconfig",
        ],
    ),
    ("berth kubeconfig", &["berth kubeconfig --project shop --file shop.kubeconfig"]),
    (
        "berth network",
        &[
            "berth network create lan --subnet 10.20.0.0/16",
            "berth network create office --interface br0",
            "berth network peer create rack-1 --address 10.1.0.1 --asn 65000 --local-asn 65001",
            "berth network update lan --dns-upstream 192.0.2.53",
            "berth network trace web-1 db-1 --port 5432",
        ],
    ),
    (
        "berth network policy create",
        &["berth network policy create db -l app=db --ingress 'vms:app=web port:5432' --egress none"],
    ),
    ("berth lb", &["berth lb create web --selector app=web --port 443", "berth lb show web"]),
    (
        "berth address",
        &["berth address pool create public --range 192.0.2.100-192.0.2.199", "berth address attach web-1"],
    ),
    ("berth capacity", &["berth capacity --instancetype standard-4", "berth capacity --survives"]),
    ("berth top", &["berth top --sort memory --watch"]),
    (
        "berth cluster",
        &[
            "berth cluster status",
            "berth cluster backup state.berth",
            "berth cluster member add c4 --address 10.0.0.14",
        ],
    ),
    ("berth preflight", &["berth preflight --role host"]),
    ("berth completion", &["berth completion bash"]),
    ("berth man", &["berth man --dir /usr/local/share/man/man1"]),
];

pub(super) fn text(path: &str) -> Option<String> {
    let (_, lines) = EXAMPLES.iter().find(|(command, _)| *command == path)?;
    Some(format!("Examples:\n  {}", lines.join("\n  ")))
}
