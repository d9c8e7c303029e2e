//! Panics of the program's code, tasks that die, and the bounds of the interval.

use super::*;

/// A number that panics at some point of its life: -1 when it is read, 13 when it is dropped.
#[derive(Debug, Deserialize)]
#[serde(from = "f64")]
struct Seconds(Duration);

impl From<f64> for Seconds {
    fn from(seconds: f64) -> Self {
        Self(Duration::from_secs_f64(seconds))
    }
}

impl Drop for Seconds {
    fn drop(&mut self) {
        assert_ne!(self.0.as_secs(), 13, "unlucky");
    }
}

async fn seconds(path: &Path, interval: Duration) -> Result<Config<Seconds>, crate::Error> {
    let rule = |new: &Seconds| if new.0.is_zero() { panic!("zero") } else { Ok::<_, String>(()) };
    Config::builder().file(path).validate(rule).poll_interval(interval).start().await
}

async fn until(condition: impl Fn() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(1));
    let met = async {
        while !condition() {
            ticks.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), met).await.unwrap();
}

#[tokio::test]
async fn a_panic_is_reported_and_the_next_good_version_loads() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.json");
    replace(&path, "-1");
    let error = seconds(&path, Duration::ZERO).await.unwrap_err();
    assert!(error.to_string().starts_with("`Deserialize` panicked: "), "{error}");

    replace(&path, "1");
    let config = seconds(&path, Duration::ZERO).await.unwrap();
    let is_loaded =
        |seconds| config.snapshot().fields[""].value == json!(seconds) && config.error().is_none();
    for (before, bad, why) in [
        (2, "-1", "`Deserialize` panicked: "),
        (3, "0", "a rule panicked: zero"),
        (13, "4", "`Drop` of the previous value panicked: "),
    ] {
        replace(&path, &before.to_string());
        until(|| is_loaded(before)).await;
        replace(&path, bad);
        until(|| config.error().is_some()).await;
        let error = config.reload().await.unwrap_err();
        assert!(error.to_string().starts_with(why), "{error}");
    }
    replace(&path, "5");
    until(|| is_loaded(5)).await;
}

#[test]
fn a_configuration_that_outlives_its_runtime_reports_that_it_is_not_reloaded() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.json");
    replace(&path, "1");
    let config = runtime().block_on(seconds(&path, Duration::MAX)).unwrap();
    let error = config.error().unwrap();
    assert!(error.to_string().starts_with("reloading has stopped"), "{error}");
    replace(&path, "2");
    assert_eq!(runtime().block_on(config.reload()), Err(error));
    assert_eq!(config.get().0.as_secs(), 2);
}

#[tokio::test]
async fn the_longest_interval_leaves_a_configuration_that_reloads_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.json");
    replace(&path, "1");
    let config = seconds(&path, Duration::MAX).await.unwrap();
    tokio::task::yield_now().await;
    replace(&path, "2");
    assert_eq!((config.reload().await, config.get().0.as_secs()), (Ok(()), 2));
}
