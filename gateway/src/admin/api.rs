//! Builds a router and its OpenAPI description together from the handlers' types, so that the two always
//! match. The routes themselves are declared in `routes`.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, FromRequest, FromRequestParts, Path, Query, Request, State};
use axum::routing::{MethodRouter, get, post};
use axum::{Json, Router};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::operators::Role;
use super::routes::{MQSC, Shared};
use super::{API, AdminBackend, OPERATOR_HEADER, Problem};
use crate::audit::Actor;
use crate::report::problem;

/// The context of a request, which is passed to a handler along with its arguments.
pub(crate) struct RequestContext {
    pub(crate) backend: Arc<dyn AdminBackend>,
    pub(super) who: Actor,
    pub(super) role: Role,
}

/// No parameters.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Nothing {}

/// A builder for the router and its OpenAPI document.
pub(crate) struct ApiBuilder {
    router: Router<Arc<Shared>>,
    paths: Value,
    schemas: SchemaGenerator,
}

impl ApiBuilder {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        Self { router: Router::new(), paths: json!({}), schemas: settings.into_generator() }
    }

    /// Adds an unversioned GET route that returns text and needs no token.
    pub(super) fn get_public(
        &mut self,
        path: &str,
        summary: &str,
        kind: &str,
        route: MethodRouter<Arc<Shared>>,
    ) {
        let mut operation = operation(path.trim_matches('/'), summary, kind, json!({ "type": "string" }));
        operation["security"] = json!([]);
        self.add("get", path, operation, route);
    }

    /// Adds a read-only GET route with path parameters `P` and query parameters `Q`.
    pub(crate) fn get<P, Q, A, F>(
        &mut self,
        path: &str,
        id: &str,
        summary: &str,
        handler: fn(RequestContext, P, Q) -> F,
    ) where
        P: DeserializeOwned + JsonSchema + Send + 'static,
        Q: DeserializeOwned + JsonSchema + Send + 'static,
        A: Serialize + JsonSchema + 'static,
        F: Future<Output = Result<A, Problem>> + Send + 'static,
    {
        let response_schema = self.schemas.subschema_for::<A>().to_value();
        let mut operation = operation(id, summary, "application/json", response_schema);
        operation["parameters"] =
            [self.parameters::<P>("path"), self.parameters::<Q>("query")].concat().into();
        let route = get(move |State(shared): State<Arc<Shared>>, request: Request| async move {
            let context = RequestContext::new(&shared, &request);
            let (mut parts, _) = request.into_parts();
            let path = Path::from_request_parts(&mut parts, &()).await;
            let Path(path) =
                path.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
            let query = Query::try_from_uri(&parts.uri);
            let Query(query) =
                query.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
            handler(context, path, query).await.map(Json)
        });
        self.add("get", &format!("{API}{path}"), operation, route);
    }

    /// Adds a POST route that requires the admin role. The handler runs to completion, and is audited, even
    /// if the client disconnects.
    pub(crate) fn post<B, A, F>(
        &mut self,
        path: &str,
        id: &'static str,
        summary: &str,
        bytes_max: usize,
        handler: fn(RequestContext, B) -> F,
    ) where
        B: DeserializeOwned + JsonSchema + Send + 'static,
        A: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<A, Problem>> + Send + 'static,
    {
        let response_schema = self.schemas.subschema_for::<A>().to_value();
        let mut operation = operation(id, summary, "application/json", response_schema);
        operation["requestBody"] = json!({
            "description": format!("At most {bytes_max} bytes."),
            "required": true,
            "content": { "application/json": { "schema": self.schemas.subschema_for::<B>() } },
        });
        // The MQSC handler checks the role itself, because the required role depends on the command.
        let needs_admin = (path != MQSC).then_some(id);
        let route = post(move |State(shared): State<Arc<Shared>>, request: Request| async move {
            let context = RequestContext::new(&shared, &request);
            needs_admin.map_or(Ok(()), |act| context.require_admin(act))?;
            let body = Json::from_request(request, &()).await;
            let Json(body) =
                body.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
            let done = shared.tracker.spawn(handler(context, body)).await;
            done.map_err(|error| Problem::unavailable(error.to_string()))?.map(Json)
        });
        self.add("post", &format!("{API}{path}"), operation, route.layer(DefaultBodyLimit::max(bytes_max)));
    }

    /// Returns the router and the OpenAPI document.
    pub(super) fn finish(mut self) -> (Router<Arc<Shared>>, Value) {
        let description = format!(
            "Within {API}, fields, routes and operations are only ever added; clients should ignore \
             unknown ones. The {OPERATOR_HEADER} header is recorded in the audit trail as a claimed name."
        );
        let token = json!({ "type": "http", "scheme": "bearer", "description": "An operator's token, or admin.token in the data directory" });
        let problem = json!({
            "description": "400, 413, 415, 422: malformed request. 401: missing or invalid token. 403: the token is read-only. \
                 404: not found. 409: refused. 503: retry the request; an operation may already have been applied.",
            "content": { problem::CONTENT_TYPE: { "schema": self.schemas.subschema_for::<problem::Body>() } },
        });
        let document = json!({
            "openapi": "3.1.0",
            "info": { "title": "mqe-gateway admin API", "version": "1", "description": description },
            "security": [{ "token": [] }],
            "paths": self.paths,
            "components": {
                "schemas": self.schemas.take_definitions(true),
                "responses": { "Problem": problem },
                "securitySchemes": { "token": token },
            },
        });
        (self.router, document)
    }

    fn add(&mut self, method: &str, path: &str, operation: Value, route: MethodRouter<Arc<Shared>>) {
        self.paths[path][method] = operation;
        self.router = std::mem::take(&mut self.router).route(path, route);
    }

    /// Returns one OpenAPI parameter for each field of `T`.
    fn parameters<T: JsonSchema>(&mut self, location: &str) -> Vec<Value> {
        let schema = T::json_schema(&mut self.schemas).to_value();
        let is_required =
            |name: &str| schema["required"].as_array().is_some_and(|all| all.contains(&name.into()));
        let parameter = |(name, field): (&String, &Value)| {
            let mut field = field.clone();
            let description = field.as_object_mut().and_then(|field| field.remove("description"));
            json!({ "name": name, "in": location, "required": is_required(name), "description": description, "schema": field })
        };
        schema["properties"].as_object().into_iter().flatten().map(parameter).collect()
    }
}

fn operation(id: &str, summary: &str, kind: &str, response_schema: Value) -> Value {
    json!({
        "operationId": id,
        "summary": summary,
        "responses": {
            "200": { "description": "Successful response.", "content": { kind: { "schema": response_schema } } },
            "default": { "$ref": "#/components/responses/Problem" },
        },
    })
}
