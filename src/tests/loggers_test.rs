//! The loggers of `milepost log-level` name real modules.

use std::any::type_name;
use std::sync::mpsc;

use milepost_cluster::dynamic_config::loggers;
use tracing::Level;
use tracing_subscriber::filter::Targets;

#[test]
fn each_logger_changes_the_level_of_its_modules_and_of_no_others() {
    // The name of a type begins with its module, as the target of an event does.
    let modules = [
        ("milepost.api", type_name::<milepost_api::ApiRouter>()),
        ("milepost.archive", type_name::<milepost_cluster::archive::ArchiveKeys>()),
        ("milepost.broker", type_name::<crate::broker::BrokerServer>()),
        ("milepost.cache", type_name::<milepost_cluster::cache::Cache>()),
        ("milepost.commit", type_name::<milepost_records::commit::Sequencers>()),
        ("milepost.controller", type_name::<milepost_cluster::controller::ServedBytes>()),
        ("milepost.coordinator", type_name::<milepost_coordinator::group::GroupCoordinators>()),
        ("milepost.fetch", type_name::<milepost_records::fetch::FetchService>()),
        ("milepost.impairment", type_name::<milepost_cluster::impairment::ImpairmentMonitor>()),
        ("milepost.journal", type_name::<milepost_cluster::journal::Journal>()),
        ("milepost.lifecycle", type_name::<milepost_records::lifecycle::RetentionPolicy>()),
        ("milepost.mirror", type_name::<milepost_admin::mirror::Mirrors>()),
        ("milepost.produce", type_name::<milepost_records::produce::ProduceService>()),
        ("milepost.produce", type_name::<milepost_records::ingest::Ingest>()),
        ("milepost.replica", type_name::<milepost_cluster::replica::LocalShards>()),
        ("milepost.server", type_name::<milepost_wire::server::KafkaServer>()),
        ("milepost.storage", type_name::<milepost_storage::InMemoryStore>()),
        ("milepost.upload", type_name::<milepost_records::upload::Uploader>()),
    ];
    let (applied, filters) = mpsc::channel();
    loggers::enable("warn,milepost=info".to_owned(), move |filter| applied.send(filter.to_owned()).unwrap());
    for (logger, _) in loggers::levels().into_iter().filter(|(name, _)| name.contains('.') || name == "milepost") {
        loggers::alter(&[(&logger, Some("debug"))], false).unwrap();
        let filter: Targets = filters.try_iter().last().unwrap().parse().unwrap();
        assert!(modules.iter().any(|(own, _)| own.starts_with(&logger)), "{logger}");
        for (own, module) in modules {
            assert_eq!(filter.would_enable(module, &Level::DEBUG), own.starts_with(&logger), "{logger}: {module}");
        }
        loggers::alter(&[(&logger, None)], false).unwrap();
    }
}
