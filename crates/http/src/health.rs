//! The liveness and readiness probes, `/healthz`, `/readyz` and `/readyz?strict`. They need no token.

use bytes::Bytes;
use http::{
    HeaderValue, Method, Response, StatusCode, Uri,
    header::{CACHE_CONTROL, CONTENT_TYPE},
};
use http_body_util::Full;
use meridian_proxy::ReadinessLevel;

/// A kind of health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthProbe {
    /// Liveness: whether the process is running.
    Lives,
    /// Readiness: whether the process can serve clients.
    Ready(ReadinessLevel),
}

impl HealthProbe {
    /// The probe that a request asks for, if any. Only GET and HEAD count: a POST or PUT to these paths is a command.
    pub(crate) fn of(method: &Method, uri: &Uri) -> Option<HealthProbe> {
        let is_strict =
            |parameter: &str| matches!(parameter, "strict" | "strict=" | "strict=1" | "strict=true");
        match uri.path() {
            _ if !matches!(*method, Method::GET | Method::HEAD) => None,
            "/healthz" => Some(HealthProbe::Lives),
            "/readyz" if uri.query().unwrap_or_default().split('&').any(is_strict) => {
                Some(HealthProbe::Ready(ReadinessLevel::Strict))
            }
            "/readyz" => Some(HealthProbe::Ready(ReadinessLevel::AnyShard)),
            _ => None,
        }
    }

    /// Answers the probe. `ready` fails with the reason why clients cannot be served, and is called only for a
    /// readiness probe.
    pub(crate) async fn answer<F: Future<Output = Result<(), String>>>(
        self,
        ready: impl FnOnce(ReadinessLevel) -> F,
    ) -> Response<Full<Bytes>> {
        let answer = match self {
            HealthProbe::Lives => Ok(()),
            HealthProbe::Ready(level) => ready(level).await,
        };
        match answer {
            Ok(()) => text(StatusCode::OK, "ok\n".to_owned()),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        }
    }
}

/// A plain-text response with caching disabled.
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
        let asked = |method: Method, path: &str| HealthProbe::of(&method, &path.parse().unwrap());
        assert_eq!(asked(Method::POST, "/healthz"), None);
        assert_eq!(asked(Method::GET, "/healthz/"), None);
        let down = |_| async { Err("no leader".to_owned()) };
        let lives = asked(Method::GET, "/healthz").unwrap().answer(down).await;
        assert_eq!(lives.status(), StatusCode::OK);
        let ready = asked(Method::HEAD, "/readyz").unwrap();
        assert_eq!(ready.answer(down).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(ready.answer(|_| async { Ok(()) }).await.status(), StatusCode::OK);
        for (path, level) in
            [("/readyz?a&strict", ReadinessLevel::Strict), ("/readyz?strict=false", ReadinessLevel::AnyShard)]
        {
            assert_eq!(asked(Method::GET, path), Some(HealthProbe::Ready(level)));
        }
    }
}
