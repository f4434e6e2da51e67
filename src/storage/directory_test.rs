use std::sync::Mutex;

use super::*;
use crate::put_idempotent;

async fn open() -> (tempfile::TempDir, DirectoryStore) {
    let root = tempfile::tempdir().unwrap();
    let directory = DirectoryStore::open(root.path()).await.unwrap();
    (root, directory)
}

fn names(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    entries.collect()
}

#[tokio::test]
async fn an_interrupted_write_leaves_no_object() {
    let (root, directory) = open().await;
    let interrupted = root.path().join(INCOMING).join("half");
    fs::write(&interrupted, "ha").unwrap();
    assert_eq!(directory.list(&KeyPrefix::all(), "").unwrap().objects, []);

    // Another process may still be writing a young file.
    DirectoryStore::open(root.path()).await.unwrap();
    assert!(interrupted.exists());
    let old = SystemTime::now() - 2 * ABANDONED_AFTER;
    File::options().write(true).open(&interrupted).unwrap().set_modified(old).unwrap();
    DirectoryStore::open(root.path()).await.unwrap();
    assert!(!interrupted.exists());
}

#[tokio::test]
async fn a_directory_is_removed_with_its_last_object() {
    let (root, directory) = open().await;
    let keys = ["a/b/1", "a/2"].map(|text| ObjectKey::parse(text).unwrap());
    for key in &keys {
        directory.put_if_absent(key, Bytes::from_static(b"x").into()).await.unwrap();
    }
    ObjectStore::delete(&directory, &keys[..1]).await.unwrap();
    assert_eq!(names(&root.path().join("a")), ["2"]);
    ObjectStore::delete(&directory, &keys).await.unwrap();
    assert_eq!(names(root.path()), [INCOMING]);
    assert!(names(&root.path().join(INCOMING)).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_succeed_while_deletes_remove_their_directory() {
    let (_root, directory) = open().await;
    let key = |number: u32| ObjectKey::parse(&format!("shared/{number}")).unwrap();
    let churn = (0..8).map(|number| {
        let directory = directory.clone();
        let key = key(number);
        tokio::spawn(async move {
            for _ in 0..25 {
                directory.put_if_absent(&key, Bytes::from_static(b"x").into()).await?;
                ObjectStore::delete(&directory, std::slice::from_ref(&key)).await?;
            }
            Ok::<_, StorageError>(())
        })
    });
    for writer in futures::future::join_all(churn).await {
        // Failing eight times in a row is allowed if the error means that nothing was written.
        let result = writer.unwrap();
        assert!(matches!(result, Ok(()) | Err(StorageError::Retryable { .. })), "{result:?}");
    }
}

/// The disk fails one fsync and then reports success, like Linux does.
#[tokio::test]
async fn an_object_is_never_acknowledged_if_its_directory_could_not_be_synced() {
    static HAS_FAILED: AtomicBool = AtomicBool::new(false);
    let (root, directory) = open().await;
    let failing = DirectoryStore {
        sync: |path, directory| {
            let is_first = !HAS_FAILED.swap(true, Ordering::Relaxed);
            if is_first { Err(io::Error::other("lost page write")) } else { sync_directory(path, directory) }
        },
        ..directory
    };
    let [key, other] = ["a/1", "a/2"].map(|text| ObjectKey::parse(text).unwrap());
    let bytes = Bytes::from_static(b"x");
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    for key in [&key, &other] {
        let put = put_idempotent(&failing, key, bytes.clone(), deadline).await;
        assert!(matches!(put, Err(StorageError::Refused { .. })), "{put:?}");
    }
    assert!(failing.has_content(&key, &bytes.clone().into()).await.is_err());
    assert_eq!(failing.get(&key).await.unwrap(), bytes);
    // A restarted broker reads the directory again.
    let restarted = DirectoryStore::open(root.path()).await.unwrap();
    put_idempotent(&restarted, &key, bytes, deadline).await.unwrap();
}

/// For example when all file descriptors are in use.
#[tokio::test]
async fn a_directory_that_cannot_be_opened_for_a_sync_does_not_stop_later_writes() {
    let (root, directory) = open().await;
    fs::write(root.path().join("file"), "").unwrap();
    let unopened = directory.sync_entry(&root.path().join("file/a/1"));
    assert!(matches!(unopened, Err(StorageError::OutcomeUnknown { .. })), "{unopened:?}");
    directory.put_if_absent(&ObjectKey::parse("a/1").unwrap(), Bytes::from_static(b"x").into()).await.unwrap();
}

#[tokio::test]
async fn an_existing_object_is_synced_before_it_is_acknowledged() {
    static SYNCED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
    let root = tempfile::tempdir().unwrap();
    let below = root.path().join("new/store");
    let record = |directory: &Path, _: &File| {
        SYNCED.lock().unwrap().push(directory.to_owned());
        Ok(())
    };
    let directory = DirectoryStore::open_with(below.clone(), record).await.unwrap();
    assert_eq!(std::mem::take(&mut *SYNCED.lock().unwrap()), [root.path().to_owned(), root.path().join("new")]);
    // Another writer has linked the object, but not synced the directory yet.
    fs::create_dir(below.join("a")).unwrap();
    fs::write(below.join("a/1"), "x").unwrap();
    let key = ObjectKey::parse("a/1").unwrap();
    assert_eq!(directory.has_content(&key, &Bytes::from_static(b"y").into()).await, Ok(false));
    assert!(SYNCED.lock().unwrap().is_empty());
    assert_eq!(directory.has_content(&key, &Bytes::from_static(b"x").into()).await, Ok(true));
    assert_eq!(*SYNCED.lock().unwrap(), [below.join("a"), below]);
}

#[tokio::test]
async fn a_full_disk_is_reported_as_full() {
    let (root, directory) = open().await;
    let key = ObjectKey::parse("a/1").unwrap();
    for kind in [ErrorKind::StorageFull, ErrorKind::QuotaExceeded] {
        let error = directory.classify_write(&key, kind.into());
        assert!(
            matches!(&error, StorageError::Full { reason, .. } if reason.contains(root.path().to_str().unwrap())),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_key_below_an_object_is_refused() {
    let (_root, directory) = open().await;
    let [above, below] = ["a", "a/b"].map(|text| ObjectKey::parse(text).unwrap());
    directory.put_if_absent(&above, Bytes::new().into()).await.unwrap();
    let refused = directory.put_if_absent(&below, Bytes::new().into()).await;
    assert!(matches!(refused, Err(StorageError::Refused { .. })), "{refused:?}");
}

#[tokio::test]
async fn a_key_that_cannot_be_deleted_does_not_keep_the_others() {
    let (root, directory) = open().await;
    fs::create_dir(root.path().join("a")).unwrap();
    fs::write(root.path().join("b"), "garbage").unwrap();
    let keys = ["a", "b"].map(|key| ObjectKey::parse(key).unwrap());
    assert!(ObjectStore::delete(&directory, &keys).await.is_err());
    assert!(!root.path().join("b").exists());
}
