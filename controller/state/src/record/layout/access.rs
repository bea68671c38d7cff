//! Layouts of projects, accounts, roles, tokens, secrets and the certificate authority.

use berth_model as model;
use berth_model::host::DeviceClass;
use berth_model::{Bytes, Name, Revision, Timestamp, Uid, VmUid};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::failover::Protection;
use super::kube::KubeKey;
use super::login::{Logins, SecondFactor};
use super::meta::{Actor, ActorRole, Meta, Sealed};

stored_enum! {
    QuotaResource = model::project::QuotaResource {
        Vms, Cpus, ExclusiveCpus, Memory, HugePages, Devices, Nics, Networks, Volumes, Storage, Secrets,
        #[since(4)] Class(class: DeviceClass),
        #[since(4)] OutsideAddresses,
    }
    Right = model::access::Right {
        VmRead, VmCreate, VmUpdate, VmDelete, VmPower, VmConsole, VmScreen, VmPort, VmAgent, VmExec, DeviceUse,
        VolumeRead, VolumeCreate, VolumeUpdate, VolumeDelete, VolumeUse, NetworkRead, NetworkCreate, NetworkDelete,
        NetworkUse, ProjectRead, HistoryRead, MemberRead, MemberUpdate, ProjectCreate, ProjectUpdate, ProjectDelete,
        ImageUpdate, CatalogUpdate, HostRead, HostUpdate, HostRemove, HostConfirmDead, HostOrphans, ClusterRead,
        ClusterUpdate, ClusterBackup, AccountRead, AccountUpdate, HostAdd,
        SecretRead, SecretUpdate, SecretUse,
        #[since(2)] SecretReveal, #[since(2)] ConfigRead, #[since(2)] ConfigUpdate,
    }
    TokenPurpose = model::credential::TokenPurpose {
        Account { account: Name },
        Join { role: ActorRole, name: Option<Name>, used_by: Option<[u8; 32]> },
        #[since(2)] JoinHosts { count: u32, used_by: Vec<[u8; 32]> },
        #[since(3)] LoginLink { account: Name, api_token: Option<Name> },
        #[since(3)] Session(session: WebSession),
    }
    LoginMethod = model::credential::LoginMethod {
        Link, SingleSignOn, ApiToken, #[since(4)] Password, #[since(4)] Passkey, #[since(4)] Invitation,
    }
    LoginProof = model::credential::LoginProof {
        Token { name: Name, secret_hash: [u8; 32] },
        SingleSignOn,
        #[since(4)] Password { set_at: Revision, factor: SecondFactor },
        #[since(4)] Passkey { id: Vec<u8>, challenge: u64, credential: String },
        #[since(4)] Invitation { name: Name, secret_hash: [u8; 32] },
    }
    SealedOwner = model::credential::SealedOwner {
        Vm { vm: VmUid }, Secret { project: Name, name: Name }, Authority,
        #[since(2)] Kube(key: KubeKey),
        #[since(4)] Account(name: Name),
    }
}

stored_struct! {
    Project = model::project::Project {
        meta: Meta, quota: Vec<(QuotaResource, u64)>;
        #[tag(1012, since = 3)] default_protection: Protection,
        #[tag(1501, since = 4)] first_revision: Option<Revision>,
    }
    Grant = model::access::Grant { role: Name, project: Option<Name> }
    Account = model::access::Account {
        meta: Meta, grants: Vec<Grant>;
        #[tag(1660, since = 4)] logins: Logins,
    }
    Role = model::access::Role { meta: Meta, rights: Vec<Right> }
    Issuer = model::credential::Issuer { certificate: String, key: Sealed }
    RevokedIdentity = model::credential::RevokedIdentity { who: Actor, from: Revision, at: Timestamp }
    FormerIssuer = model::credential::FormerIssuer { certificate: String, successor: String, is_trusted: bool }
    Authority = model::credential::Authority {
        meta: Meta,
        issuer: Option<Issuer>,
        former: Option<FormerIssuer>,
        sealing: Option<SealingKey>,
        revoked: Vec<RevokedIdentity>,
    }
    SealingKey = model::credential::SealingKey { id: String, wrapped: Option<Sealed> }
    ResealedValue = model::credential::ResealedValue { of: SealedOwner, before: Vec<u8>, data: Sealed }
    Secret = model::secret::Secret { meta: Meta, size: Bytes, data: Sealed }
    AccessLogHead = model::credential::AccessLogHead { entries: u64, link: [u8; 32] }
    Token = model::credential::Token { meta: Meta, hash: [u8; 32], expires_at: Timestamp, purpose: TokenPurpose }
    WebSession = model::credential::WebSession {
        account: Name, method: LoginMethod, api_token: Option<Name>, address: String, browser: String;
        #[tag(1661, since = 4)] confirmation: Option<[u8; 32]>,
    }
    NewSession = model::credential::NewSession {
        uid: Uid, name: Name, secret_hash: [u8; 32], expires_at: Timestamp, proof: LoginProof, address: String,
        browser: String;
        #[tag(1662, since = 4)] confirmation: Option<[u8; 32]>,
    }
}
