//! Builds a router and its OpenAPI description together from the handlers' types, so that the two always
//! match. The service declares its routes in `service/api/routes.rs`.

use std::pin::Pin;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, FromRequest, FromRequestParts, Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::params::MQSC;
use super::router::{Shared, public_routes};
use super::{API, AdminService, OPERATOR_HEADER, RequestContext};
use crate::schema::{Problem, problem};

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send>>;

/// A route whose handler's types are erased, so that axum's generic code is compiled only once.
struct Route<S> {
    path: String,
    /// The maximum size of the body of a POST, or `None` for a GET.
    body_bytes_max: Option<usize>,
    handler: Arc<dyn Fn(RequestContext<S>, Request) -> ResponseFuture + Send + Sync>,
}

/// Collects the routes of the service `S`.
pub(crate) struct ApiBuilder<S> {
    routes: Vec<Route<S>>,
    paths: Value,
    schemas: SchemaGenerator,
}

impl<S: AdminService> ApiBuilder<S> {
    /// Returns a builder with the routes that `declare` adds.
    pub(super) fn new(declare: fn(&mut Self)) -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        let mut api = Self { routes: Vec::new(), paths: json!({}), schemas: settings.into_generator() };
        for route in public_routes() {
            let id = route.path.trim_matches('/').replace('/', "-");
            let mut operation =
                operation(&id, route.summary, route.content_type, json!({ "type": "string" }));
            operation["security"] = json!([]);
            api.paths[route.path]["get"] = operation;
        }
        declare(&mut api);
        api
    }

    /// Adds a read-only GET route with path parameters `P` and query parameters `Q`.
    pub(crate) fn get<P, Q, A, F>(
        &mut self,
        path: &str,
        id: &str,
        summary: &str,
        handler: fn(RequestContext<S>, P, Q) -> F,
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
        self.add(path, None, operation, move |context, request| {
            Box::pin(async move {
                let (mut parts, _) = request.into_parts();
                let path = Path::from_request_parts(&mut parts, &()).await;
                let Path(path) = path.map_err(|error| Problem::new(error.status(), error.body_text()))?;
                let query = Query::try_from_uri(&parts.uri);
                let Query(query) = query.map_err(|error| Problem::new(error.status(), error.body_text()))?;
                Ok(Json(handler(context, path, query).await?).into_response())
            })
        });
    }

    /// Adds a POST route that requires the admin role. The handler runs to completion, and is audited, even
    /// if the client disconnects.
    pub(crate) fn post<B, A, F>(
        &mut self,
        path: &str,
        id: &'static str,
        summary: &str,
        bytes_max: usize,
        handler: fn(RequestContext<S>, B) -> F,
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
        let needs_admin = (path != MQSC).then_some(id);
        self.add(path, Some(bytes_max), operation, move |context, request| {
            Box::pin(async move {
                needs_admin.map_or(Ok(()), |action| context.require_admin(action))?;
                if request.uri().query().is_some_and(|query| !query.is_empty()) {
                    // Otherwise `?dry_run=true` would be taken for the real request.
                    return Err(Problem::malformed(
                        "this route has no query parameters; its options are in the body",
                    ));
                }
                let request = refuse_array(request).await?;
                let body = Json::from_request(request, &()).await;
                let Json(body) = body.map_err(|error| Problem::new(error.status(), error.body_text()))?;
                let task = context.tracker.clone().spawn(handler(context, body));
                Ok(Json(task.await.map_err(Problem::unavailable)??).into_response())
            })
        });
    }

    /// Returns a router that passes `backend` to the handlers.
    pub(super) fn router(&self, backend: &Arc<S>) -> Router<Arc<Shared>> {
        self.routes.iter().fold(Router::new(), |router, route| {
            let (backend, handler) = (Arc::clone(backend), Arc::clone(&route.handler));
            let handle = move |State(shared): State<Arc<Shared>>, request: Request| {
                handler(RequestContext::new(backend, &shared, &request), request)
            };
            let method = match route.body_bytes_max {
                Some(bytes_max) => post(handle).layer(DefaultBodyLimit::max(bytes_max)),
                None => get(handle),
            };
            router.route(&route.path, method)
        })
    }

    /// Returns the OpenAPI document.
    pub(super) fn into_openapi(mut self) -> Value {
        let description = format!(
            "Within {API}, fields, routes and operations are only ever added; clients should ignore \
             unknown ones. The {OPERATOR_HEADER} header is recorded in the audit trail as a claimed name."
        );
        let token = json!({ "type": "http", "scheme": "bearer", "description": "An operator's token, or admin.token in the data directory" });
        let problem = json!({
            "description": "400, 413, 415, 422: malformed request. 401: missing or invalid token. 403: the token is read-only. \
                 404: not found. 409: refused. 503: retry the request; an operation may already have been applied.",
            "content": { problem::CONTENT_TYPE: { "schema": self.schemas.subschema_for::<Problem>() } },
        });
        json!({
            "openapi": "3.1.0",
            "info": { "title": "mqe-gateway admin API", "version": "1", "description": description },
            "security": [{ "token": [] }],
            "paths": self.paths,
            "components": {
                "schemas": self.schemas.take_definitions(true),
                "responses": { "Problem": problem },
                "securitySchemes": { "token": token },
            },
        })
    }

    fn add(
        &mut self,
        path: &str,
        body_bytes_max: Option<usize>,
        operation: Value,
        handler: impl Fn(RequestContext<S>, Request) -> ResponseFuture + Send + Sync + 'static,
    ) {
        let path = format!("{API}{path}");
        self.paths[&path][if body_bytes_max.is_some() { "post" } else { "get" }] = operation;
        self.routes.push(Route { path, body_bytes_max, handler: Arc::new(handler) });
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

/// Returns the OpenAPI document of the routes that `declare` adds.
#[cfg(test)]
pub(crate) fn openapi<S: AdminService>(declare: fn(&mut ApiBuilder<S>)) -> Value {
    ApiBuilder::new(declare).into_openapi()
}

/// Fails if the body is a JSON array, whose elements serde would take for the fields of a struct.
async fn refuse_array(request: Request) -> Result<Request, Problem> {
    let (parts, body) = request.into_parts();
    let body = Bytes::from_request(Request::from_parts(parts.clone(), body), &()).await;
    let body = body.map_err(|error| Problem::new(error.status(), error.body_text()))?;
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(Problem::malformed("the body must be a JSON object"));
    }
    Ok(Request::from_parts(parts, body.into()))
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
