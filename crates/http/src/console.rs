//! Serves the files of the web console, which are part of the binary.
//!
//! They hold no data and need no login. The console sends its token in a header and never in a cookie, so another
//! site cannot make a browser act for its user.

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{
        ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION,
        REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    },
};
use http_body_util::{Either, Full};

use crate::answer::Body;

/// No command has this name, so the path was free.
const PREFIX: &str = "/console";
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const TEXT: &str = "text/plain; charset=utf-8";

/// The path after [`PREFIX`], the content type and the content.
const FILES: [(&str, &str, &[u8]); 5] = [
    ("/", "text/html; charset=utf-8", include_bytes!("../console/dist/index.html")),
    ("/app.js", "text/javascript; charset=utf-8", include_bytes!("../console/dist/app.js")),
    ("/app.css", "text/css; charset=utf-8", include_bytes!("../console/dist/app.css")),
    ("/icon.svg", "image/svg+xml", include_bytes!("../console/dist/icon.svg")),
    ("/licenses.txt", TEXT, include_bytes!("../console/dist/licenses.txt")),
];

/// Whether a request is for the console: for one of its paths, or a browser's for `/`.
pub(crate) fn is_for<B>(request: &Request<B>) -> bool {
    let is_browser = || {
        let accepts_html = |accept: &HeaderValue| accept.as_bytes().starts_with(b"text/html");
        request.uri().query().is_none()
            && !request.headers().contains_key(AUTHORIZATION)
            && request.headers().get(ACCEPT).is_some_and(accepts_html)
    };
    matches!(*request.method(), Method::GET | Method::HEAD)
        && match request.uri().path() {
            "/" => is_browser(),
            path => path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        }
}

/// Answers a request for which [`is_for`] holds.
pub(crate) fn answer(path: &str) -> Response<Body> {
    let file = path.strip_prefix(PREFIX).unwrap_or_default();
    let (status, kind, content) = match FILES.iter().find(|(name, ..)| *name == file) {
        Some((_, kind, content)) => (StatusCode::OK, *kind, *content),
        None if file.is_empty() => (StatusCode::FOUND, TEXT, &b"the console is at /console/\n"[..]),
        None => (StatusCode::NOT_FOUND, TEXT, &b"not found: the console is at /console/\n"[..]),
    };
    let mut response = Response::new(Either::Left(Full::new(Bytes::from_static(content))));
    *response.status_mut() = status;
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (CACHE_CONTROL, "no-cache"),
        (http::HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    // Relative, so that it also works behind a reverse proxy that adds a prefix.
    let location = (status == StatusCode::FOUND).then_some((LOCATION, "console/"));
    for (name, value) in headers.into_iter().chain(location) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
