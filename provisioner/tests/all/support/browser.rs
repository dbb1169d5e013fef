//! Drives a headless Chromium through its DevTools protocol, over a pipe.

use super::api::LIMIT;
use base64::Engine;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

const OPTIONS: &str = "--headless --remote-debugging-pipe --disable-gpu --disable-quic --no-first-run \
    --disable-background-networking --disable-component-update --disable-sync --disable-dev-shm-usage \
    --no-proxy-server --hide-scrollbars";

/// A browser with one tab.
pub(crate) struct Browser {
    chromium: Child,
    messages: Receiver<Value>,
    last_id: u64,
    session: Option<Value>,
    /// Exceptions, and what the page's content security policy has refused.
    pub(crate) errors: Vec<String>,
}

impl Browser {
    pub(crate) fn start(profile: &Path) -> Self {
        Command::new("chromium").arg("--version").output().expect("`chromium` is not installed");
        let mut command = Command::new("sh");
        // It reads from descriptor 3 and writes to 4.
        command.args(["-c", "exec chromium \"$@\" 3<&0 4>&1 </dev/null >/dev/null", "sh"]);
        command.args(OPTIONS.split_whitespace()).arg(format!("--user-data-dir={}", profile.display()));
        command.arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1");
        // As root it does not start with its sandbox.
        command.args(nix::unistd::geteuid().is_root().then_some("--no-sandbox"));
        command.env("HOME", profile).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut chromium = command.spawn().unwrap();
        let (output, (to, messages)) = (BufReader::new(chromium.stdout.take().unwrap()), channel());
        std::thread::spawn(move || {
            let mut all = output.split(0).map_while(|text| serde_json::from_slice(&text.ok()?).ok());
            all.try_for_each(|message| to.send(message).ok())
        });
        let mut browser = Self { chromium, messages, last_id: 0, session: None, errors: Vec::new() };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }))["targetId"].take();
        let mut attached = browser.call("Target.attachToTarget", json!({ "targetId": tab, "flatten": true }));
        browser.session = Some(attached["sessionId"].take());
        browser.call("Runtime.enable", json!({}));
        browser.call("Log.enable", json!({}));
        browser
    }

    pub(crate) fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        self.chromium.stdin.as_ref().unwrap().write_all(format!("{request}\0").as_bytes()).unwrap();
        loop {
            let mut message = self.messages.recv_timeout(3 * LIMIT).expect("Chromium answers");
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{method}: {message}");
                return message["result"].take();
            }
            let is_refusal = message["params"]["entry"]["source"] == "security";
            if is_refusal || message["method"] == "Runtime.exceptionThrown" {
                self.errors.push(message.to_string());
            }
        }
    }

    /// The value of a JavaScript expression.
    pub(crate) fn eval(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let mut answer = self.call("Runtime.evaluate", params);
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {answer}");
        answer["result"]["value"].take()
    }

    /// Waits until an operator can read this in the first element that fits the selector.
    #[track_caller]
    pub(crate) fn shows(&mut self, selector: &str, text: &str) {
        let mut last = Value::Null;
        rig::wait::wait(&format!("{selector} shows `{text}`"), || {
            let now = self.eval(&format!("document.querySelector({selector:?})?.innerText"));
            if now != last {
                println!("{selector}: {now}");
                last = now;
            }
            assert_eq!(self.errors, [""; 0]);
            last.as_str().is_some_and(|shown| shown.contains(text))
        });
    }

    /// Presses Tab or Enter.
    pub(crate) fn press(&mut self, key: &str) {
        let (code, text) = if key == "Tab" { (9, "") } else { (13, "\r") };
        for kind in ["keyDown", "keyUp"] {
            let event = json!({ "type": kind, "key": key, "windowsVirtualKeyCode": code, "text": text });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// `light` or `dark`.
    pub(crate) fn prefer(&mut self, scheme: &str) {
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.call("Emulation.setEmulatedMedia", json!({ "features": features }));
    }

    /// Writes the whole page as a PNG file.
    pub(crate) fn screenshot(&mut self, width: u32, file: &Path) {
        let mut height = json!(100);
        for _ in 0..2 {
            let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
            self.call("Emulation.setDeviceMetricsOverride", size);
            height = self.eval("document.documentElement.scrollHeight");
        }
        let taken = self.call("Page.captureScreenshot", json!({}));
        let png = base64::engine::general_purpose::STANDARD.decode(taken["data"].as_str().unwrap());
        std::fs::write(file, png.unwrap()).unwrap();
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // It ends, with all its processes, when its pipe is closed.
        drop(self.chromium.stdin.take());
        while self.messages.recv_timeout(LIMIT).is_ok() {}
        let _ended = self.chromium.kill();
        let _status = self.chromium.wait();
    }
}
