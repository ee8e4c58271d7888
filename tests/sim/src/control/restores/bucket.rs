//! An object store that all hosts share. It is slow, fails, loses answers, executes writes late, and is away at times.

use std::{fmt, sync::Arc, time::Duration};

use futures_util::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, memory::InMemory,
    path::Path,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{draw::Draw, trace::Trace, world::now};

/// The text of every error that the bucket makes up.
pub(super) const INJECTED: &str = "injected fault";

/// How the bucket treats requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// It answers at once.
    Sound,
    /// Every request is slow, and this percentage fails.
    Flaky(u64),
    /// Every request fails.
    Away,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Answered,
    Refused,
    /// The request is executed, and reported as failed.
    AnswerLost,
    /// The request is reported as failed. A write is executed later.
    Late,
}

/// Clones share the objects.
#[derive(Clone)]
pub(in crate::control) struct Bucket {
    objects: Arc<InMemory>,
    state: Arc<Mutex<BucketState>>,
    trace: Arc<Trace>,
}

struct BucketState {
    health: Health,
    draw: Draw,
    late: Vec<(Path, PutPayload, PutOptions)>,
    /// The objects whose paths begin like this cannot be deleted.
    locked: Option<String>,
}

impl Bucket {
    pub(in crate::control) fn new(seed: u64, trace: Arc<Trace>) -> Bucket {
        let state =
            BucketState { health: Health::Sound, draw: Draw::new(seed, 6), late: Vec::new(), locked: None };
        Bucket { objects: Arc::default(), state: Arc::new(Mutex::new(state)), trace }
    }

    pub(super) fn set_health(&self, health: Health) {
        self.trace.add(now(), format!("bucket: {health:?}"));
        self.state.lock().health = health;
    }

    /// Executes the writes that were reported as failed. Their senders may be dead or deposed by now.
    pub(super) async fn land_late_writes(&self) {
        let late = std::mem::take(&mut self.state.lock().late);
        for (path, payload, options) in late {
            let landed = self.objects.put_opts(&path, payload, options).await.is_ok();
            self.trace.add(now(), format!("bucket: late PUT {}: {landed}", shown(&path)));
        }
    }

    /// Refuses to delete the objects whose paths begin with `prefix`.
    pub(super) fn lock(&self, prefix: Option<String>) {
        self.state.lock().locked = prefix;
    }

    /// The paths of all objects.
    pub(super) async fn paths(&self) -> Vec<String> {
        let paths = self.objects.list(None).map_ok(|object| object.location.to_string()).try_collect();
        paths.await.expect("the bucket is in memory")
    }

    /// Deletes objects behind the cluster's back.
    pub(super) async fn remove(&self, is_chosen: impl Fn(&str) -> bool) {
        for path in self.paths().await.into_iter().filter(|path| is_chosen(path)) {
            self.objects.delete(&Path::from(path)).await.expect("the bucket is in memory");
        }
    }

    /// The path of an object that contains `text`, if there is one.
    pub(super) async fn find(&self, text: &[u8]) -> Result<Option<Path>> {
        for object in self.objects.list(None).try_collect::<Vec<_>>().await? {
            let bytes = self.objects.get(&object.location).await?.bytes().await?;
            if bytes.windows(text.len()).any(|window| window == text) {
                return Ok(Some(object.location));
            }
        }
        Ok(None)
    }

    /// The fate of the next request, and the time that it takes each way.
    fn draw(&self, method: &str, path: &Path) -> (Fate, Duration) {
        let BucketState { health, draw, .. } = &mut *self.state.lock();
        let fate = match *health {
            Health::Sound => return (Fate::Answered, Duration::ZERO),
            Health::Flaky(chance) if !draw.percent(chance) => Fate::Answered,
            Health::Flaky(_) => *draw.pick(&[Fate::Refused, Fate::AnswerLost, Fate::Late]),
            Health::Away => Fate::Refused,
        };
        let longest_ms = if draw.percent(5) { 1500 } else { 30 };
        self.trace.add(now(), format!("bucket: {method} {}: {fate:?}", shown(path)));
        (fate, Duration::from_millis(draw.between(1, longest_ms)))
    }
}

/// A path for the trace. The names of data keys come from the system's generator, so they differ between runs.
fn shown(path: &Path) -> &str {
    if path.as_ref().starts_with("keys/") { "keys/…" } else { path.as_ref() }
}

async fn suffer<T>((fate, delay): (Fate, Duration), request: impl Future<Output = Result<T>>) -> Result<T> {
    if delay.is_zero() {
        return request.await;
    }
    sleep(delay).await;
    let answer = if matches!(fate, Fate::Answered | Fate::AnswerLost) { Some(request.await) } else { None };
    sleep(delay).await;
    let injected = || Err(Error::Generic { store: "simulated", source: INJECTED.into() });
    if fate == Fate::Answered { answer.unwrap_or_else(injected) } else { injected() }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bucket")
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let fate = self.draw("PUT", path);
        if fate.0 == Fate::Late {
            self.state.lock().late.push((path.clone(), payload.clone(), options.clone()));
        }
        suffer(fate, self.objects.put_opts(path, payload, options)).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        suffer(self.draw("POST", path), self.objects.put_multipart_opts(path, options)).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        suffer(self.draw("GET", path), self.objects.get_opts(path, options)).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let bucket = self.clone();
        let deleted = paths.then(move |path| {
            let bucket = bucket.clone();
            async move {
                let path = path?;
                if bucket.state.lock().locked.as_ref().is_some_and(|prefix| path.as_ref().starts_with(prefix))
                {
                    return Err(Error::Generic { store: "simulated", source: "the object is locked".into() });
                }
                suffer(bucket.draw("DELETE", &path), bucket.objects.delete(&path)).await?;
                Ok(path)
            }
        });
        deleted.boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let objects = Arc::clone(&self.objects);
        let prefix = prefix.cloned();
        let fate = self.draw("LIST", &prefix.clone().unwrap_or_default());
        stream::once(suffer(fate, async move { Ok(objects.list(prefix.as_ref())) })).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let fate = self.draw("LIST", &prefix.cloned().unwrap_or_default());
        suffer(fate, self.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        suffer(self.draw("COPY", to), self.objects.copy_opts(from, to, options)).await
    }
}
