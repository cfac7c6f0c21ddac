//! Headless Chromium, controlled through chromedriver with the WebDriver protocol.

use super::support::{Process, http};
use data_encoding::BASE64;
use keyraft_tests::eventually;
use keyraft_tests::group::free_port;
use serde_json::{Value, json};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// WebDriver's codes for keys.
pub const TAB: char = '\u{e004}';
pub const ENTER: char = '\u{e007}';
pub const ESCAPE: char = '\u{e00c}';

const DESKTOP: u32 = 1200;
const PHONE: u32 = 360;

pub struct Browser {
    port: u16,
    session: String,
    _driver: Process,
    _home: TempDir,
}

impl Browser {
    pub async fn start() -> Self {
        // Chromium creates a socket there, whose path must be short.
        let (port, home) = (free_port(), tempfile::tempdir_in("/tmp").expect("creates a directory"));
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).env("HOME", home.path()).env("TMPDIR", home.path());
        let driver = Process::start(command.stdout(Stdio::null()));
        eventually(async || http(port, "GET /status", &[], "").map_err(|error| error.to_string())).await;
        let mut arguments = vec![
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--no-first-run",
            "--no-proxy-server",
        ];
        // Chromium refuses to start as root with its sandbox.
        arguments.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let options =
            json!({"goog:chromeOptions": {"args": arguments}, "goog:loggingPrefs": {"browser": "ALL"}});
        let request = json!({"capabilities": {"alwaysMatch": options}}).to_string();
        let answer = http(port, "POST /session", &[], &request).expect("chromedriver answers").json();
        let session = answer["value"]["sessionId"].as_str().unwrap_or_else(|| panic!("no browser: {answer}"));
        let browser = Self { port, session: session.into(), _driver: driver, _home: home };
        browser.set_screen(DESKTOP, "light");
        browser
    }

    fn try_call(&self, command: &str, body: &Value) -> Result<Value, String> {
        let request = format!("POST /session/{}/{command}", self.session);
        let response = http(self.port, &request, &[], &body.to_string()).expect("chromedriver answers");
        if response.status == 200 { Ok(response.json()["value"].take()) } else { Err(response.body) }
    }

    fn call(&self, command: &str, body: &Value) -> Value {
        self.try_call(command, body).unwrap_or_else(|error| panic!("{command} {body}: {error}"))
    }

    /// A command of the DevTools protocol.
    pub fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.call("goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    pub fn open(&self, link: &str) {
        // Otherwise a link that differs only in its fragment would not load the page again.
        self.call("url", &json!({"url": "about:blank"}));
        self.call("url", &json!({"url": link}));
    }

    fn try_evaluate(&self, expression: &str) -> Result<Value, String> {
        self.try_call("execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    /// The value of a JavaScript expression.
    pub fn evaluate(&self, expression: &str) -> Value {
        self.try_evaluate(expression).unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    /// Waits until the visible text of an element contains all of these, and returns it with single spaces.
    pub async fn wait_for(&self, selector: &str, parts: &[&str]) -> String {
        let visible =
            format!("[document.querySelector({selector:?})].find(e => e?.checkVisibility())?.innerText");
        eventually(async || {
            let text = self.try_evaluate(&visible)?;
            let text = text.as_str().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
            if parts.iter().all(|part| text.contains(part)) {
                return Ok(text);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
            Err(format!("{selector} lacks {parts:?}: {}", self.try_evaluate("document.body.innerText")?))
        })
        .await
    }

    pub fn press(&self, key: char) {
        let actions = [json!({"type": "keyDown", "value": key}), json!({"type": "keyUp", "value": key})];
        self.call("actions", &json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]}));
    }

    /// Replaces the text of an input field, key by key.
    pub fn type_into(&self, selector: &str, text: &str) {
        self.evaluate(&format!(
            "[document.querySelector({selector:?})].map(field => [field.focus(), field.select()])"
        ));
        text.chars().for_each(|key| self.press(key));
    }

    /// The text of each element that matches.
    pub fn texts(&self, selector: &str) -> Vec<String> {
        let texts =
            self.evaluate(&format!("[...document.querySelectorAll({selector:?})].map(e => e.textContent)"));
        serde_json::from_value(texts).expect("are texts")
    }

    /// Collects the texts that an element shows from now on, for [`Browser::recorded`].
    pub fn record(&self, selector: &str) {
        let node = format!("document.querySelector({selector:?})");
        self.evaluate(&format!(
            "window.recorded = new Set(), new MutationObserver(() => recorded.add({node}.innerText))
                .observe({node}, {{childList: true, characterData: true, subtree: true}})"
        ));
    }

    pub fn recorded(&self) -> Vec<String> {
        serde_json::from_value(self.evaluate("[...window.recorded]")).expect("are texts")
    }

    /// Presses Tab until the element with the focus matches.
    pub fn tab_to(&self, selector: &str) {
        let is_reached = (0..100).any(|_| {
            self.press(TAB);
            self.evaluate(&format!("document.activeElement.matches({selector:?})")) == true
        });
        assert!(is_reached, "the keyboard does not reach {selector}");
    }

    /// `scheme` is `light` or `dark`.
    fn set_screen(&self, width: u32, scheme: &str) {
        let screen = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width == PHONE});
        self.devtools("Emulation.setDeviceMetricsOverride", &screen);
        let features = [json!({"name": "prefers-color-scheme", "value": scheme})];
        self.devtools("Emulation.setEmulatedMedia", &json!({"features": features}));
    }

    /// The page fits the screen, and follows its theme. Takes screenshots for people to look at.
    pub fn check_layout(&self, state: &str) {
        for (width, device, scheme) in [
            (PHONE, "phone", "dark"),
            (PHONE, "phone", "light"),
            (DESKTOP, "desktop", "dark"),
            (DESKTOP, "desktop", "light"),
        ] {
            self.set_screen(width, scheme);
            self.screenshot(&format!("{state}-{device}-{scheme}"));
            let needed = self.evaluate("document.documentElement.scrollWidth").as_u64().expect("is a number");
            assert!(needed <= u64::from(width), "{state} needs {needed} pixels on a {device}");
            let small = "[...document.querySelectorAll('a, button')]
            .filter(e => e.checkVisibility() && e.getBoundingClientRect().height < 44).map(e => e.textContent)";
            assert!(
                width != PHONE || self.evaluate(small) == json!([]),
                "too small for a finger: {}",
                self.evaluate(small)
            );
            let is_dark =
                self.evaluate("getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] < 128");
            assert_eq!(is_dark, scheme == "dark");
        }
    }

    /// Writes a picture of the whole page to target/tmp/dashboard.
    fn screenshot(&self, name: &str) {
        let size = self.devtools("Page.getLayoutMetrics", &json!({}))["cssContentSize"].take();
        let clip = json!({"x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1});
        let picture =
            self.devtools("Page.captureScreenshot", &json!({"clip": clip, "captureBeyondViewport": true}));
        let bytes = BASE64.decode(picture["data"].as_str().expect("is text").as_bytes()).expect("is base64");
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("dashboard");
        std::fs::create_dir_all(&dir).expect("creates a directory");
        std::fs::write(dir.join(format!("{name}.png")), bytes).expect("writes");
    }

    /// Exceptions and violations of the content security policy since the last call.
    pub fn script_errors(&self) -> Vec<Value> {
        let log = self.call("se/log", &json!({"type": "browser"}));
        let is_error = |line: &&Value| line["level"] == "SEVERE" && line["source"] != "network";
        log.as_array().expect("is a list").iter().filter(is_error).cloned().collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // If this fails, the browser is killed with its driver.
        let _ = http(self.port, &format!("DELETE /session/{}", self.session), &[], "");
    }
}
