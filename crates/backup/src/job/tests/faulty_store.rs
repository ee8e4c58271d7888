//! An object store in memory whose requests are slow, fail, lose their answers or damage their data.

use std::{fmt, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, memory::InMemory,
    path::Path,
};
use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request is not executed.
    Fail,
    /// The request is refused for lack of a permission.
    Deny,
    /// The request is executed, and reported as failed.
    LoseAnswer,
    /// The request is executed after this time.
    Delay(Duration),
    /// A write stores one wrong bit.
    Damage,
}

/// Chooses the fault of a request, given as `METHOD PATH`.
type Plan = Box<dyn FnMut(&str) -> Option<Fault> + Send>;

#[derive(Clone, Default)]
pub(crate) struct FaultyStore {
    pub(crate) objects: Arc<InMemory>,
    plan: Arc<Mutex<Option<Plan>>>,
}

impl FaultyStore {
    pub(crate) fn over(objects: Arc<InMemory>) -> FaultyStore {
        FaultyStore { objects, plan: Arc::default() }
    }

    pub(crate) fn inject(&self, plan: impl FnMut(&str) -> Option<Fault> + Send + 'static) {
        *self.plan.lock() = Some(Box::new(plan));
    }

    fn fault(&self, method: &str, path: &Path) -> Option<Fault> {
        self.plan.lock().as_mut()?(&format!("{method} {path}"))
    }
}

async fn suffer<T>(fault: Option<Fault>, request: impl Future<Output = Result<T>>) -> Result<T> {
    match fault {
        Some(Fault::Fail) => {}
        Some(Fault::Deny) => {
            return Err(Error::PermissionDenied { path: String::new(), source: "denied".into() });
        }
        Some(Fault::LoseAnswer) => drop(request.await),
        Some(Fault::Delay(delay)) => {
            tokio::time::sleep(delay).await;
            return request.await;
        }
        Some(Fault::Damage) | None => return request.await,
    }
    Err(Error::Generic { store: "faulty", source: "injected fault".into() })
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FaultyStore")
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[async_trait::async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let fault = self.fault("PUT", path);
        let mut bytes = payload.as_ref().concat();
        let middle = bytes.len() / 2;
        if let (Some(Fault::Damage), Some(byte)) = (fault, bytes.get_mut(middle)) {
            *byte ^= 1;
        }
        suffer(fault, self.objects.put_opts(path, bytes.into(), options)).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        suffer(self.fault("PUT", path), self.objects.put_multipart_opts(path, options)).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        suffer(self.fault("GET", path), self.objects.get_opts(path, options)).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let deleted = paths.then(move |path| {
            let store = store.clone();
            async move {
                let path = path?;
                suffer(store.fault("DELETE", &path), store.objects.delete(&path)).await?;
                Ok(path)
            }
        });
        deleted.boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_with_offset(prefix, &Path::default())
    }

    /// Each page of two objects is a request, which is sent only if the reader comes to it.
    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let store = self.clone();
        let folder = prefix.cloned().unwrap_or_default();
        let objects = self.objects.list_with_offset(prefix, offset).enumerate().then(move |(at, object)| {
            suffer((at % 2 == 0).then(|| store.fault("LIST", &folder)).flatten(), std::future::ready(object))
        });
        objects.boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let fault = self.fault("LIST", &prefix.cloned().unwrap_or_default());
        suffer(fault, self.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}
