//! The windows of a broker.

use std::sync::Arc;

use milepost_types::StorageClass;

use crate::saturation::Saturation;
use crate::{ObjectStore, PutWindow};

/// One for each kind of upload, so that a large compacted object or an unavailable bucket delays no other kind. They share the
/// link as TCP connections do. The log archive and probes use none, and never wait.
///
/// The type is public only because [`ObjectStore`] returns it.
#[derive(Debug)]
pub struct PutWindows {
    pub saturation: Arc<Saturation>,
    regional: Arc<PutWindow>,
    zonal: Arc<PutWindow>,
    segments: Arc<PutWindow>,
    mirrored: Arc<PutWindow>,
    compacted: Arc<PutWindow>,
    snapshots: Arc<PutWindow>,
}

#[derive(Debug, Clone, Copy)]
pub enum UploadKind {
    Produced(StorageClass),
    Segment,
    Mirrored,
    Compacted,
    Snapshot,
}

impl Default for PutWindows {
    fn default() -> PutWindows {
        let saturation = Arc::<Saturation>::default();
        let window = |kind| Arc::new(PutWindow::new(saturation.clone(), kind));
        PutWindows {
            regional: window(UploadKind::Produced(StorageClass::Regional)),
            zonal: window(UploadKind::Produced(StorageClass::Zonal)),
            segments: window(UploadKind::Segment),
            mirrored: window(UploadKind::Mirrored),
            compacted: window(UploadKind::Compacted),
            snapshots: window(UploadKind::Snapshot),
            saturation,
        }
    }
}

impl PutWindows {
    pub fn get(&self, kind: UploadKind) -> &Arc<PutWindow> {
        match kind {
            UploadKind::Produced(StorageClass::Regional) => &self.regional,
            UploadKind::Produced(StorageClass::Zonal) => &self.zonal,
            UploadKind::Segment => &self.segments,
            UploadKind::Mirrored => &self.mirrored,
            UploadKind::Compacted => &self.compacted,
            UploadKind::Snapshot => &self.snapshots,
        }
    }
}

impl UploadKind {
    /// Clients with timeouts wait for such uploads, so a PUT that hangs must be repeated soon.
    pub(super) fn is_awaited(self) -> bool {
        matches!(self, UploadKind::Produced(_) | UploadKind::Segment)
    }

    /// Such uploads wait also on a healthy link, because they are large and start together.
    pub(super) fn is_background(self) -> bool {
        matches!(self, UploadKind::Compacted | UploadKind::Snapshot)
    }

    /// For a store that belongs to no broker, this is a new window, which limits nothing.
    pub fn window(self, store: &dyn ObjectStore) -> Arc<PutWindow> {
        store.put_windows().map_or_else(Arc::default, |windows| windows.get(self).clone())
    }
}
