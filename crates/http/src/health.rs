//! `/healthz` and `/readyz`: whether a process lives, and whether it can serve clients. Nobody needs a token to ask.

use bytes::Bytes;
use http::{
    HeaderValue, Method, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE},
};
use http_body_util::Full;

/// What may be asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthProbe {
    /// Whether the process lives.
    Lives,
    /// Whether clients can be served.
    Ready,
}

impl HealthProbe {
    /// What a request asks, if it is one of these questions. With a body it would be a command.
    pub(crate) fn of(method: &Method, path: &str) -> Option<HealthProbe> {
        match path {
            _ if !matches!(*method, Method::GET | Method::HEAD) => None,
            "/healthz" => Some(HealthProbe::Lives),
            "/readyz" => Some(HealthProbe::Ready),
            _ => None,
        }
    }

    /// The answer. `ready` says why clients cannot be served; it is awaited only if that is asked.
    pub(crate) async fn answer(
        self,
        ready: impl Future<Output = Result<(), String>>,
    ) -> Response<Full<Bytes>> {
        let answer = match self {
            HealthProbe::Lives => Ok(()),
            HealthProbe::Ready => ready.await,
        };
        match answer {
            Ok(()) => text(StatusCode::OK, "ok\n".to_owned()),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        }
    }
}

/// A text for people. No cache may keep it.
pub(crate) fn text(status: StatusCode, text: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_readiness_depends_on_the_shards() {
        let asked = |method: Method, path: &str| HealthProbe::of(&method, path);
        assert_eq!(asked(Method::POST, "/healthz"), None);
        assert_eq!(asked(Method::GET, "/healthz/"), None);
        let down = async || Err("no leader".to_owned());
        let lives = asked(Method::GET, "/healthz").unwrap().answer(down()).await;
        assert_eq!(lives.status(), StatusCode::OK);
        let ready = asked(Method::HEAD, "/readyz").unwrap();
        assert_eq!(ready.answer(down()).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(ready.answer(async { Ok(()) }).await.status(), StatusCode::OK);
    }
}
