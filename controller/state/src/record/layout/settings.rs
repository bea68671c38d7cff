//! Layouts of receivers, silences, and the messages about problems.

use berth_model::{Millis, Name, Timestamp, Uid, problem, settings};
use berth_stored::{stored_enum, stored_struct};

use super::Tags;
use super::login::SingleSignOn;
use super::meta::Meta;
use super::storage::SecretRef;

stored_enum! {
    Severity = problem::Severity { Info, Warning, Critical }
    DeliveryResult = crate::settings::DeliveryResult { Events { next: u64 }, SignOfLife { at: Timestamp }, Failed(reason: String) }
    SettingsCommand = crate::settings::SettingsCommand {
        PutReceiver { name: Name, receiver: Receiver },
        DeleteReceiver { name: Name },
        PutSilence(silence: Silence),
        DeleteSilence { kind: String, object: String },
        SetSingleSignOn(provider: Option<Box<SingleSignOn>>),
        NoteProblems { message: Uid, begun: Vec<Problem>, ended: Vec<String> },
        NoteDelivery { receiver: Name, result: DeliveryResult },
        SetAuditRetention(span: Millis),
    }
}

stored_struct! {
    Settings = settings::Settings {
        meta: Meta, receivers: Vec<(Name, Receiver)>, silences: Vec<Silence>, single_sign_on: Option<SingleSignOn>;
        #[tag(1688, since = 4)] audit_retention: Option<Millis>,
    }
    Receiver = settings::Receiver {
        url: String, from: String, to: Vec<String>, user: String, secret: Option<SecretRef>, ca: String,
        min_severity: Severity, sign_of_life: Option<Millis>,
    }
    Silence = settings::Silence { kind: String, object: String, until: Timestamp, comment: String, author: String }
    Problem = problem::Problem {
        key: String, kind: String, severity: Severity, object_kind: String, object: String, title: String, cause: String,
        remedy: String, runbook: String,
    }
    ProblemEvent = problem::ProblemEvent { message: Uid, at: Timestamp, problem: Problem, has_ended: bool }
    Delivery = problem::Delivery {
        next_event: u64, delivered_at: Option<Timestamp>, sign_of_life_at: Option<Timestamp>, failure: String,
    }
    Notifications = problem::Notifications {
        meta: Meta, open: Vec<(String, Problem)>, first_event: u64, events: Vec<ProblemEvent>,
        deliveries: Vec<(Name, Delivery)>,
    }
}
