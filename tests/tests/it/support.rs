//! A support desk: narrow roles, single sign-on, and the story of each device.

mod roles;
mod single_sign_on;
mod slips;
mod story;

use std::time::Duration;

use integration_tests::console::request;
use integration_tests::service::Service;
use serde_json::Value;

use crate::run_tool;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A client of the admin API with its own token.
struct Caller<'a> {
    service: &'a Service,
    token: String,
}

impl<'a> Caller<'a> {
    /// Adds an operator. `args` are those of `operators add`, separated by spaces.
    fn add(service: &'a Service, args: &str) -> Self {
        let args = Vec::from_iter(["operators", "add"].into_iter().chain(args.split(' ')));
        Self { service, token: run_tool(service, &args).trim().to_owned() }
    }

    /// Returns the status and body of a response. The request is a POST unless `body` is null.
    fn call(&self, path: &str, body: &Value) -> (u16, String) {
        let bearer = format!("Authorization: Bearer {}", self.token);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let headers = [bearer.as_str(), "Content-Type: application/json"];
        let response = request(self.service.admin(), &format!("/v1{path}"), &headers, &body);
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    fn status(&self, path: &str) -> u16 {
        self.call(path, &Value::Null).0
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        let (status, body) = self.call(path, &Value::Null);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Returns the start of a shell line that runs a command with the token.
    fn gw(&self) -> String {
        format!("MQE_ADMIN_TOKEN={} gw", self.token)
    }
}
