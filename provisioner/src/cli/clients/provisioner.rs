//! Sends an operator's requests to the provisioner: JSON over TLS, which trusts only
//! the cluster's online key.
//!
//! Once the operator has answered a question, a command waits for a provisioner that is away. Only a GET is ever sent
//! again after a lost reply.

use super::credential::Credential;
use super::new_runtime;
use crate::api::problem::{Problem, no_such_machine_among};
use crate::api::route::{Download, Route};
use crate::api::routes;
use crate::api::status::MachinePart;
use crate::cli::clock;
use crate::cli::options::Common;
use crate::cli::terminal::exit::{Code, Failure, Unreachable};
use crate::cli::terminal::print;
use crate::cli::terminal::prompt_time::time_at_prompts;
use crate::status::machine_conditions::add_missing_conditions;
use anyhow::Context;
use hyper::Method;
use muster_identity::http::{Client as Http, RequestError, Response};
use muster_identity::{Expect, Identity, client_config};
use muster_protocol::ids::NodeName;
use muster_protocol::roster::Roster;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a command that holds the operator's answers waits for the provisioner.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// By this time after its start, the provisioner has heard every running machine.
const WARM_UP: Duration = Duration::from_secs(15);

pub(crate) struct Client {
    runtime: tokio::runtime::Runtime,
    http: Http,
    credential: Credential,
    server: String,
    /// Older online keys are refused.
    delegation: u32,
    last_reply: Option<Instant>,
    /// How long a provisioner that has restarted must run before it can judge this command's requests.
    pub(crate) warm_up: Duration,
    /// False for work that has its own time limit.
    pub(crate) waits_for_return: bool,
}

impl Client {
    pub(crate) fn new(common: &Common) -> Result<Self, Failure> {
        let credential = Credential::load(common)?;
        let server = choose_server(common, &credential);
        let at = resolve(&server)?;
        let identity = Identity::operator(credential.trust.cluster, &credential.key)?;
        let delegation = credential.roster().map_or(0, |roster| roster.version.delegation);
        let config = client_config(&identity, &credential.trust, Expect::Provisioner(delegation))?;
        let runtime = new_runtime()?;
        Ok(Self {
            runtime,
            http: Http::new(at, config),
            credential,
            server,
            delegation,
            last_reply: None,
            warm_up: WARM_UP,
            waits_for_return: true,
        })
    }

    /// False once a newer online key is known: this client would still trust the old one.
    pub(crate) fn is_current(&self) -> bool {
        self.credential.roster().is_none_or(|roster| roster.version.delegation <= self.delegation)
    }

    /// The provisioner's address.
    pub(crate) fn at(&self) -> SocketAddr {
        self.http.peer()
    }

    pub(crate) fn credential(&self) -> &Credential {
        &self.credential
    }

    pub(crate) fn call<Q: Serialize, R: DeserializeOwned>(
        &mut self,
        route: Route<Q, R>,
        request: &Q,
    ) -> Result<R, Failure> {
        self.when_present(&route.method, |client| client.call_within(&route, request, REQUEST_TIMEOUT))
    }

    /// Calls a route that takes no request.
    pub(crate) fn get<R: DeserializeOwned>(&mut self, route: Route<(), R>) -> Result<R, Failure> {
        self.call(route, &())
    }

    /// The same for a route that an older provisioner lacks. `purpose` completes "too old to".
    pub(crate) fn get_unless_too_old<R: DeserializeOwned>(
        &mut self,
        route: Route<(), R>,
        purpose: &str,
    ) -> Result<R, Failure> {
        self.get(route).map_err(|failure| {
            match failure.code {
        Code::NotFound => Code::Failed.because(format!(
            "the provisioner is too old to {purpose}\nhint: upgrade muster there, and restart `muster serve`"
        )),
        _ => failure,
    }
        })
    }

    /// Like `call`, with its own time limit: a short one suits questions that the nodes can answer, too.
    pub(crate) fn call_within<Q: Serialize, R: DeserializeOwned>(
        &mut self,
        route: &Route<Q, R>,
        request: &Q,
        limit: Duration,
    ) -> Result<R, Failure> {
        let body = if route.method == Method::POST { serde_json::to_vec(request)? } else { Vec::new() };
        let send = || self.request(route.method.clone(), &route.path, body.clone(), limit);
        let reply = understand(send_until_final(send, clock::pause)?)?;
        self.remember(limit);
        Ok(reply)
    }

    pub(crate) fn download(&mut self, route: Route<(), Download>) -> Result<Vec<u8>, Failure> {
        let response = self.when_present(&route.method, |client| {
            client.request(route.method.clone(), &route.path, Vec::new(), REQUEST_TIMEOUT)
        })?;
        if response.status == 200 { Ok(response.body) } else { understand(response) }
    }

    pub(crate) fn roster(&mut self) -> Result<Roster, Failure> {
        let signed = self.download(routes::ROSTER)?;
        Ok(self.credential.verify_roster(&signed).context("the provisioner's roster is not valid")?)
    }

    /// This machine's part of the cluster's status.
    pub(crate) fn machine(&mut self, name: &NodeName) -> Result<MachinePart, Failure> {
        let mut machine = find_machine(&self.get(routes::STATUS)?.machines, name)?.clone();
        add_missing_conditions(&mut machine);
        Ok(machine)
    }

    /// Calls `send`. If the command has answers to lose, it first waits for a provisioner that is away.
    fn when_present<T>(
        &mut self,
        method: &Method,
        mut send: impl FnMut(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let is_patient = self.waits_for_return && !time_at_prompts().is_zero();
        let Some(last_reply) = self.last_reply.filter(|_| is_patient) else { return send(self) };
        let deadline = Instant::now() + RETURN_TIMEOUT;
        let mut notice = Some("Waiting for the provisioner, which does not answer. Your answers are kept.");
        loop {
            let result = match self.reconnect(last_reply) {
                Ok(()) if method != Method::GET => return send(self),
                connected => connected.and_then(|()| send(self)),
            };
            if !result.as_ref().is_err_and(Failure::is_transient) || Instant::now() > deadline {
                return result;
            }
            notice.take().into_iter().for_each(print::note);
            clock::pause();
        }
    }

    /// Replaces a closed connection. A provisioner that has just restarted would take every machine for absent.
    fn reconnect(&mut self, last_reply: Instant) -> Result<(), Failure> {
        if self.http.is_connected() {
            return Ok(());
        }
        let mut has_explained = false;
        loop {
            let uptime = match self.call_within(&routes::UPTIME, &(), REQUEST_TIMEOUT) {
                // An older provisioner lacks the route.
                Err(failure) if failure.code == Code::NotFound => return Ok(()),
                reply => Duration::from_millis(reply?),
            };
            if uptime >= self.warm_up.min(last_reply.elapsed()) {
                return Ok(());
            }
            if !std::mem::replace(&mut has_explained, true) {
                let seconds = (self.warm_up - uptime).as_secs() + 1;
                print::note(&format!(
                    "The provisioner has restarted. Waiting {seconds} s for the machines to report."
                ));
            }
            clock::pause();
        }
    }

    fn request(
        &mut self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Response, Failure> {
        let asked = self.http.request(method.clone(), path, "application/json", body, limit);
        let response =
            self.runtime.block_on(asked).map_err(|error| unanswered(&self.server, &method, error))?;
        self.last_reply = Some(Instant::now());
        Ok(response)
    }

    /// Saves the address and the roster, for the case that this provisioner does not answer one day.
    fn remember(&mut self, limit: Duration) {
        self.credential.remember_server(&self.server);
        if let Ok(response) = self.request(routes::ROSTER.method, &routes::ROSTER.path, Vec::new(), limit)
            && response.status == 200
        {
            self.credential.remember_roster(&response.body);
        }
    }
}

/// The address at which this host expects the provisioner.
pub(crate) fn choose_server(common: &Common, credential: &Credential) -> String {
    let default = || format!("127.0.0.1:{}", muster_protocol::beacon::PORT);
    common.server.clone().or_else(|| credential.server()).unwrap_or_else(default)
}

pub(crate) fn find_machine<'a>(all: &'a [MachinePart], name: &NodeName) -> Result<&'a MachinePart, Failure> {
    find_declared(all, name.as_str(), |machine| machine.name.as_str())
}

/// Finds a machine's entry by its name. The error suggests a similar name.
pub(crate) fn find_declared<'a, T>(
    all: &'a [T],
    name: &str,
    name_of: fn(&T) -> &str,
) -> Result<&'a T, Failure> {
    all.iter().find(|entry| name_of(entry) == name).ok_or_else(|| {
        let names: Vec<&str> = all.iter().map(name_of).collect();
        Code::NotFound.because(no_such_machine_among(name, &names))
    })
}

/// Repeats a request while the provisioner refuses it only temporarily. Returns the last response.
fn send_until_final(
    mut send: impl FnMut() -> Result<Response, Failure>,
    pause: impl Fn(),
) -> Result<Response, Failure> {
    let began = Instant::now();
    let mut has_explained = false;
    loop {
        let response = send()?;
        if response.status != 409 {
            return Ok(response);
        }
        let problem: Problem = serde_json::from_slice(&response.body).unwrap_or_default();
        let timeout = Duration::from_secs(problem.retry_for_s.unwrap_or(0).into());
        if began.elapsed() >= timeout {
            return Ok(response);
        }
        if !has_explained {
            print::note(&format!("waiting up to {} s for the servers: {}", timeout.as_secs(), problem.title));
            has_explained = true;
        }
        pause();
    }
}

fn unanswered(server: &str, method: &Method, error: RequestError) -> Failure {
    let code = match &error {
        RequestError::TimedOut { .. } => Code::TimedOut,
        RequestError::NotThePeer { .. } => Code::Denied,
        RequestError::Connect { .. }
        | RequestError::Handshake { .. }
        | RequestError::Broken { .. }
        | RequestError::Answer { .. } => Code::Failed,
    };
    let hint = "hint: is `muster serve` running there? --server ADDRESS:PORT selects another one";
    let may_have_arrived = matches!(
        error,
        RequestError::Broken { .. } | RequestError::Answer { .. } | RequestError::TimedOut { .. }
    );
    let doubt = if may_have_arrived && method != Method::GET {
        "\nhint: the request may have arrived, so check muster status before you repeat the command"
    } else {
        ""
    };
    let what = Unreachable(format!("the provisioner at {server} does not answer\n{hint}{doubt}"));
    Failure::new(code, anyhow::Error::new(error).context(what))
}

fn understand<T: DeserializeOwned>(response: Response) -> Result<T, Failure> {
    if response.status == 200 {
        return Ok(serde_json::from_slice(&response.body).context("the provisioner's answer cannot be read")?);
    }
    let problem: Problem = serde_json::from_slice(&response.body).unwrap_or_else(|_| Problem {
        title: format!("the provisioner answered with status {}", response.status),
        ..Problem::default()
    });
    let code = match response.status {
        404 => Code::NotFound,
        401 | 403 => Code::Denied,
        408 | 504 => Code::TimedOut,
        400 | 405 | 422 => Code::Usage,
        _ => Code::Failed,
    };
    let text = match problem.hint {
        Some(hint) => format!("{}\nhint: {hint}", problem.title),
        None => problem.title,
    };
    Err(code.because(text))
}

/// Resolves `ADDRESS:PORT` or only an address. A name that cannot be resolved counts as a
/// provisioner that does not answer.
fn resolve(server: &str) -> Result<SocketAddr, Failure> {
    let with_port = if server.contains(':') {
        server.to_string()
    } else {
        format!("{server}:{}", muster_protocol::beacon::PORT)
    };
    let unresolved = || {
        Unreachable(format!(
            "the name of the provisioner, `{server}`, cannot be resolved\nhint: use --server ADDRESS:PORT with its IP address"
        ))
    };
    let mut found = with_port.to_socket_addrs().map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidInput => {
            let what = format!("`{server}` is not an address such as 10.77.0.1:7480");
            Failure::new(Code::Usage, anyhow::Error::new(error).context(what))
        }
        _ => anyhow::Error::new(error).context(unresolved()).into(),
    })?;
    Ok(found.next().with_context(unresolved)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_temporary_refusal_is_repeated_and_only_until_the_timeout() {
        let status_after = |refusal: &str| {
            let mut statuses = [409, 409, 200].into_iter();
            let send = || Ok(Response { status: statuses.next().unwrap(), body: refusal.into() });
            send_until_final(send, || {}).unwrap().status
        };
        assert_eq!(status_after(r#"{"title":"etcd has no leader","retry_for_s":60}"#), 200);
        assert_eq!(status_after(r#"{"title":"etcd has no leader","retry_for_s":0}"#), 409);
        assert_eq!(status_after(r#"{"title":"it is busy"}"#), 409);
    }

    #[test]
    fn only_a_request_without_an_answer_is_transient() {
        let to = SocketAddr::from(([10, 77, 0, 1], 7480));
        let is_transient = |error| unanswered("provisioner", &Method::GET, error).is_transient();
        assert!(is_transient(RequestError::Connect {
            to,
            source: std::io::ErrorKind::ConnectionRefused.into()
        }));
        assert!(is_transient(RequestError::TimedOut { to, limit: REQUEST_TIMEOUT }));
        assert!(!is_transient(RequestError::NotThePeer { to, why: "another key".into() }));
        for status in [200, 409, 500] {
            let failure = understand::<u8>(Response { status, body: b"{".to_vec() }).unwrap_err();
            assert!(failure.code == Code::Failed && !failure.is_transient(), "{status}");
        }
    }
}
