//! `berth health` and `berth silence`.

use std::time::Duration;

use berth_model::Timestamp;
use berth_proto::v1;
use berth_proto::v1::problem_service_client::ProblemServiceClient;
use berth_view::ListView;
use serde_json::json;

use super::Session;
use super::request::{plain_write, send};
use crate::args::Global;
use crate::args::problem::{ProblemFilter, SilenceVerb};
use crate::client::{Channel, MAX_RESPONSE_BYTES, RequestKind};
use crate::exit::ExitStatus;
use crate::failure::Failure;
use crate::health::{Health, State};
use crate::printer::Printer;
use crate::render;

/// Monitoring systems usually give a plugin ten seconds.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(8);

fn service_client(channel: Channel) -> ProblemServiceClient<Channel> {
    ProblemServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

pub(super) async fn fetch(session: &mut Session<'_>) -> Result<v1::ListProblemsResponse, Failure> {
    send!(session, &RequestKind::Read, service_client, list_problems, v1::ListProblemsRequest::default())
}

/// Returns no failure, because its exit code would mean something else to a monitoring system.
pub(super) async fn health(mut global: Global, printer: &mut Printer, all: bool) -> ExitStatus {
    let output = global.output;
    global.timeout.get_or_insert(HEALTH_TIMEOUT);
    let answer = async {
        let mut session = Session::open(global, printer)?;
        // Some systems join both streams, and read the first line.
        session.client = session.client.without_notes();
        fetch(&mut session).await
    };
    let (health, failure) = match answer.await {
        Ok(answer) => (Health::new(answer, all), None),
        Err(failure) => (Health::of_failure(&failure), Some(failure)),
    };
    let text = render::output(output, &health, || render::problem::health(&health));
    let unprinted = text.and_then(|text| printer.print_data(&text)).err().filter(|failure| !failure.is_closed_pipe());
    for failure in failure.iter().chain(&unprinted) {
        printer.print_failure(failure);
    }
    ExitStatus::Health(if unprinted.is_some() { State::Unknown } else { health.state })
}

pub(super) async fn silence(mut session: Session<'_>, verb: SilenceVerb) -> Result<ExitStatus, Failure> {
    let (write, request_kind) = plain_write(None, "berth silence list".into());
    match verb {
        SilenceVerb::Create { problems, lasting, comment } => {
            let text = format!("silenced {}\n", describe(&problems));
            let [kind, object, comment] = [problems.kind, problems.object, comment].map(Option::unwrap_or_default);
            if !object.is_empty() && fetch(&mut session).await?.problems.iter().all(|problem| problem.object != object)
            {
                session.printer.print_warning(&format!("no listed problem is about {object:?} now; check that name"));
            }
            let request =
                v1::PutSilenceRequest { write, kind, object, lasting_seconds: lasting.as_secs().max(1), comment };
            send!(session, &request_kind, service_client, put_silence, request)?;
            session.print_text(&text)?;
        }
        SilenceVerb::Delete(problems) => {
            let text = format!("ended the silence for {}\n", describe(&problems));
            let [kind, object] = [problems.kind, problems.object].map(Option::unwrap_or_default);
            let request = v1::DeleteSilenceRequest { write, kind, object };
            send!(session, &request_kind, service_client, delete_silence, request)?;
            session.print_text(&text)?;
        }
        SilenceVerb::List => {
            let v1::ListProblemsResponse { silences, revision, .. } = fetch(&mut session).await?;
            let views = silences.iter().map(|v1::Silence { kind, object, until_ms, comment, author }| {
                let until = Timestamp::from_millis(*until_ms).to_string();
                json!({ "kind": kind, "object": object, "until": until, "comment": comment, "author": author })
            });
            let list = ListView::new("Silence", revision, views.collect());
            session.print(&list, |style| render::problem::silences(&silences, style))?;
        }
    }
    Ok(ExitStatus::Ok)
}

fn describe(ProblemFilter { kind, object }: &ProblemFilter) -> String {
    format!("{} of {}", kind.as_deref().unwrap_or("all problems"), object.as_deref().unwrap_or("all objects"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::testing::{answer, error, run_line};

    fn response(problems: &[(v1::Severity, bool)]) -> v1::ListProblemsResponse {
        let mut response = v1::ListProblemsResponse::default();
        for &(severity, silenced) in problems {
            let severity = severity.into();
            response.problems.push(v1::Problem { severity, silenced, title: "a|b\nc".into(), ..Default::default() });
            let (count, silenced) = ((!silenced).into(), silenced.into());
            response.counts.push(v1::ProblemCount { severity, count, silenced, ..Default::default() });
        }
        response
    }

    #[tokio::test]
    async fn health_answers_like_a_monitoring_plugin() {
        use v1::Severity::{Critical, Info, Warning};
        for (problems, code, start, figures) in [
            ([(Critical, true), (Info, false)], 0, "OK: ", "critical=0 warning=0 info=1 silenced=1"),
            ([(Critical, true), (Warning, false)], 1, "WARNING: a", "critical=0 warning=1 info=0 silenced=1"),
            ([(Critical, false), (Warning, false)], 2, "CRITICAL: a", "critical=1 warning=1 info=0 silenced=0"),
        ] {
            for command in ["health", "health --all"] {
                let run = run_line(command, vec![answer("ListProblems", &response(&problems))]).await;
                let first = run.stdout.lines().next().unwrap();
                assert!(first.starts_with(start) && first.ends_with(figures), "{first}");
                assert_eq!((run.result.unwrap().exit_code(), run.stdout.matches('|').count()), (code, 1));
                assert_eq!(run.stdout.contains("(silenced)"), code < 2 && command != "health");
            }
        }
        let denied = run_line("health", vec![error("ListProblems", tonic::Code::PermissionDenied, "BE-4004")]).await;
        assert_eq!((denied.result.unwrap().exit_code(), &*denied.stdout), (3, "UNKNOWN: not now\n"));
    }
}
