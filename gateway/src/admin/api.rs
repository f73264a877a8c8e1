//! Builds a router and its OpenAPI description together from the handlers' types, so that the two always
//! match. The router also enforces each route's [`Access`]. The service declares its routes in `service/api/routes.rs`.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};

use axum::extract::{DefaultBodyLimit, FromRequest, FromRequestParts, Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::access::note;
use super::post_query::BodyOptions;
use super::router::{Shared, public_routes};
use super::{API, AdminService, NOTE_HEADER, OPERATOR_HEADER, RequestContext};
use crate::erased::boxed;
use crate::net::{BodyError, IncomingBudget, MemoryReservation, SenderKind};
use crate::schema::{Problem, Role, problem};

const JSON: &str = "application/json";

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send>>;
type Handler<S> = Arc<dyn Fn(RequestContext<S>, Request) -> ResponseFuture + Send + Sync>;

/// A route whose handler's types are erased, so that axum's generic code is compiled only once.
struct Route<S> {
    path: String,
    /// The maximum size of the body of a POST, or `None` for a GET.
    body_bytes_max: Option<usize>,
    access: Access,
    id: &'static str,
    summary: String,
    /// Adds the schemas of the handler's types to its OpenAPI operation.
    describe: fn(&mut SchemaGenerator, &mut Value),
    handler: Handler<S>,
}

/// The operators who may use a route. By default, a GET needs any role and a POST the admin role, and both are refused to a
/// role that is limited to groups.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Access {
    role: Role,
    reach: Reach,
    /// The name of a refused request in the audit trail.
    action: &'static str,
}

/// The effect of a route for a limited role.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Reach {
    Refused,
    /// The device in its path must be in the scope.
    OwnDevice,
    /// Its handler applies the scope.
    Filtered,
}

impl Access {
    fn new(role: Role, action: &'static str) -> Self {
        Self { role, reach: Reach::Refused, action }
    }

    pub(crate) fn needs(&mut self, role: Role) -> &mut Self {
        self.role = role;
        self
    }

    /// Declares that the response has a message's content.
    pub(crate) fn reads_content(&mut self) -> &mut Self {
        self.action = "read-message";
        self.needs(Role::Admin)
    }

    /// Opens the route to a limited role, if the `device` in its path is in the scope.
    pub(crate) fn for_own_device(&mut self) {
        self.reach = Reach::OwnDevice;
    }

    /// Opens the route to a limited role. The handler must apply [`RequestContext::scope`] to any device.
    pub(crate) fn filtered(&mut self) {
        self.reach = Reach::Filtered;
    }

    async fn check<S: AdminService>(
        self,
        context: &RequestContext<S>,
        request: Request,
    ) -> Result<Request, Problem> {
        context.require(self.role, self.action)?;
        note(request.headers())?;
        let (mut parts, body) = request.into_parts();
        match self.reach {
            Reach::Refused => context.require_unlimited(self.action)?,
            Reach::OwnDevice if context.scope().is_limited() => {
                let path = Path::<BTreeMap<String, String>>::from_request_parts(&mut parts, &()).await;
                let Path(path) = path.map_err(|error| Problem::new(error.status(), error.body_text()))?;
                context.require_device(path.get("device").map_or("", String::as_str)).await?;
            }
            Reach::OwnDevice | Reach::Filtered => {}
        }
        Ok(Request::from_parts(parts, body))
    }
}

/// Collects the routes of the service `S`.
pub(crate) struct ApiBuilder<S> {
    routes: Vec<Route<S>>,
}

impl<S: AdminService> ApiBuilder<S> {
    /// Returns a builder with the routes that `declare` adds.
    pub(super) fn new(declare: fn(&mut Self)) -> Self {
        let mut api = Self { routes: Vec::new() };
        declare(&mut api);
        api
    }

    /// Adds a read-only GET route with path parameters `P` and query parameters `Q`.
    pub(crate) fn get<P, Q, A, F>(
        &mut self,
        path: &str,
        id: &'static str,
        summary: &str,
        handler: fn(RequestContext<S>, P, Q) -> F,
    ) -> &mut Access
    where
        P: DeserializeOwned + JsonSchema + Send + 'static,
        Q: DeserializeOwned + JsonSchema + Send + 'static,
        A: Serialize + JsonSchema + 'static,
        F: Future<Output = Result<A, Problem>> + Send + 'static,
    {
        let describe = |schemas: &mut SchemaGenerator, operation: &mut Value| {
            *response_schema(operation, JSON) = schemas.subschema_for::<A>().to_value();
            let path = parameters(P::json_schema(schemas).as_value(), "path");
            let query = parameters(Q::json_schema(schemas).as_value(), "query");
            operation["parameters"] = [path, query].concat().into();
        };
        let handler: Handler<S> = Arc::new(move |context, request| {
            Box::pin(async move {
                let (mut parts, _) = request.into_parts();
                let path = Path::from_request_parts(&mut parts, &()).await;
                let Path(path) = path.map_err(|error| Problem::new(error.status(), error.body_text()))?;
                let query = Query::try_from_uri(&parts.uri);
                let Query(query) = query.map_err(|error| Problem::new(error.status(), error.body_text()))?;
                Ok(Json(handler(context, path, query).await?).into_response())
            })
        });
        self.add(Route {
            path: format!("{API}{path}"),
            body_bytes_max: None,
            access: Access::new(Role::ReadOnly, id),
            id,
            summary: summary.to_owned(),
            describe,
            handler,
        })
    }

    /// Adds a POST route. The handler runs to completion, and is audited, even
    /// if the client disconnects.
    pub(crate) fn post<B, A, F>(
        &mut self,
        path: &str,
        id: &'static str,
        summary: &str,
        bytes_max: usize,
        handler: fn(RequestContext<S>, B) -> F,
    ) -> &mut Access
    where
        B: DeserializeOwned + JsonSchema + Send + 'static,
        A: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<A, Problem>> + Send + 'static,
    {
        let describe = |schemas: &mut SchemaGenerator, operation: &mut Value| {
            *response_schema(operation, JSON) = schemas.subschema_for::<A>().to_value();
            operation["requestBody"]["content"][JSON]["schema"] = schemas.subschema_for::<B>().to_value();
        };
        let options = LazyLock::new(BodyOptions::of::<B>);
        let handler: Handler<S> = Arc::new(move |context, request| {
            let query_check = request.uri().query().map_or(Ok(()), |query| options.check_query(query));
            Box::pin(async move {
                query_check?;
                let (request, reservation) =
                    read_object(request, context.backend.incoming(), bytes_max).await?;
                let body = Json::from_request(request, &()).await;
                let Json(body) = body.map_err(|error| Problem::new(error.status(), error.body_text()))?;
                let tracker = context.tracker.clone();
                let task = boxed(async move {
                    let _reservation = reservation;
                    Ok(Json(handler(context, body).await?).into_response())
                });
                tracker.spawn(task).await.map_err(Problem::unavailable)?
            })
        });
        self.add(Route {
            path: format!("{API}{path}"),
            body_bytes_max: Some(bytes_max),
            access: Access::new(Role::Admin, id),
            id,
            summary: summary.to_owned(),
            describe,
            handler,
        })
    }

    /// Returns a router that passes `backend` to the handlers.
    pub(super) fn router(&self, backend: &Arc<S>) -> Router<Arc<Shared>> {
        self.routes.iter().fold(Router::new(), |router, route| {
            let backend = Arc::clone(backend);
            let handler = Arc::clone(&route.handler);
            let access = route.access;
            let handle = move |State(shared): State<Arc<Shared>>, request: Request| async move {
                let context = RequestContext::new(backend, &shared, &request);
                let request = access.check(&context, request).await?;
                handler(context, request).await
            };
            let method = match route.body_bytes_max {
                Some(bytes_max) => post(handle).layer(DefaultBodyLimit::max(bytes_max)),
                None => get(handle),
            };
            router.route(&route.path, method)
        })
    }

    /// Returns the OpenAPI document.
    pub(super) fn into_openapi(self) -> Value {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        let mut schemas = settings.into_generator();
        let mut paths = json!({});
        for route in public_routes() {
            let id = route.path.trim_matches('/').replace('/', "-");
            let mut operation = operation(&id, route.summary);
            *response_schema(&mut operation, route.content_type) = json!({ "type": "string" });
            operation["security"] = json!([]);
            paths[route.path]["get"] = operation;
        }

        for route in self.routes {
            let mut operation = operation(route.id, &route.summary);
            if let Some(bytes_max) = route.body_bytes_max {
                operation["requestBody"] =
                    json!({ "description": format!("At most {bytes_max} bytes."), "required": true });
            }
            (route.describe)(&mut schemas, &mut operation);
            operation["x-role"] = json!(route.access.role);
            operation["x-limited-role"] = json!(route.access.reach);
            paths[route.path][if route.body_bytes_max.is_some() { "post" } else { "get" }] = operation;
        }

        let description = format!(
            "Within {API}, fields, routes and operations are only ever added; clients should ignore \
             unknown ones. The {OPERATOR_HEADER} header is recorded in the audit trail as a claimed name, \
             and the {NOTE_HEADER} header as a percent-encoded note. A route's x-role is the lowest role that may use it, \
             and x-limited-role its effect for a role that is limited to groups."
        );
        let token = json!({ "type": "http", "scheme": "bearer", "description": "An operator's token, admin.token in the data directory, or the identity provider's access token" });
        let problem = json!({
            "description": "400, 413, 415, 422: malformed request. 401: missing or invalid token. 403: the role does not allow it. \
                 404: not found. 409: refused. 503: retry the request; an operation may already have been applied.",
            "content": { problem::CONTENT_TYPE: { "schema": schemas.subschema_for::<Problem>() } },
        });
        json!({
            "openapi": "3.1.0",
            "info": { "title": "mqe-gateway admin API", "version": "1", "description": description },
            "security": [{ "token": [] }],
            "paths": paths,
            "components": {
                "schemas": schemas.take_definitions(true),
                "responses": { "Problem": problem },
                "securitySchemes": { "token": token },
            },
        })
    }

    fn add(&mut self, route: Route<S>) -> &mut Access {
        let index = self.routes.len();
        self.routes.push(route);
        &mut self.routes[index].access
    }
}

/// Returns one OpenAPI parameter for each field of a struct's schema.
fn parameters(schema: &Value, location: &str) -> Vec<Value> {
    let is_required =
        |name: &str| schema["required"].as_array().is_some_and(|all| all.contains(&name.into()));
    let parameter = |(name, field): (&String, &Value)| {
        let mut field = field.clone();
        let description = field.as_object_mut().and_then(|field| field.remove("description"));
        json!({ "name": name, "in": location, "required": is_required(name), "description": description, "schema": field })
    };
    schema["properties"].as_object().into_iter().flatten().map(parameter).collect()
}

/// Returns the OpenAPI document of the routes that `declare` adds.
#[cfg(test)]
pub(crate) fn openapi<S: AdminService>(declare: fn(&mut ApiBuilder<S>)) -> Value {
    ApiBuilder::new(declare).into_openapi()
}

/// Receives a request's body. Fails if it is a JSON array, whose elements serde would take for the fields of a struct.
async fn read_object(
    request: Request,
    budget: Option<&IncomingBudget>,
    bytes_max: usize,
) -> Result<(Request, Option<MemoryReservation>), Problem> {
    let (parts, body) = request.into_parts();
    let (body, reservation) = if let Some(budget) = budget {
        let read = budget.upload(SenderKind::Server).read_body(body, bytes_max).await;
        read.map_err(|error| match error {
            BodyError::TooLong(_) => Problem::new(StatusCode::PAYLOAD_TOO_LARGE, error),
            BodyError::BrokenOff => Problem::malformed(error),
            BodyError::Upload(error) => Problem::unavailable(error),
        })?
    } else {
        let body = Bytes::from_request(Request::from_parts(parts.clone(), body), &()).await;
        (body.map_err(|error| Problem::new(error.status(), error.body_text()))?, None)
    };
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(Problem::malformed("the body must be a JSON object"));
    }
    Ok((Request::from_parts(parts, body.into()), reservation))
}

fn response_schema<'a>(operation: &'a mut Value, content_type: &str) -> &'a mut Value {
    &mut operation["responses"]["200"]["content"][content_type]["schema"]
}

fn operation(id: &str, summary: &str) -> Value {
    json!({
        "operationId": id,
        "summary": summary,
        "responses": {
            "200": { "description": "Successful response." },
            "default": { "$ref": "#/components/responses/Problem" },
        },
    })
}
