//! Addresses and credentials, as people save and type them.

use std::fs;

use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::{Shell, log_in, properties, start_secured};
use crate::support::{TEST_TIMEOUT, TestCluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_form_of_a_connection_works_or_names_its_fault() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let dir = dir.path();
    let broker = start_secured(&cluster, dir, 0, &[]).await;
    let (address, text) = (broker.address(), properties(&broker, "admin"));
    let shell = Shell::new(dir, &[("MILEPOST_BOOTSTRAP", "overridden"), ("MILEPOST_SASL_MECHANISM", "")]);
    let ca = fs::read_to_string(dir.join("ca.pem")).unwrap().replace('\n', " \\\n");
    let files: [Vec<u8>; 5] = [
        format!("\u{feff}# production\n{text}").replace('\n', " \r\n").replace('=', " = ").into(),
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.to_lowercase().into(),
        text.replace("location=ca.pem", &format!("certificates={ca}")).into(),
        format!("{text}sasl.jaas.config=\nsasl.username=admin\nsasl.password=admin-secret").into(),
    ];
    for file in files {
        fs::write(dir.join("saved"), file).unwrap();
        assert_eq!(shell.listed("brokers list --command-config saved", "broker").await, [0]);
    }
    // `cost` connects twice.
    shell.feed("cost --seconds 1 --command-config /dev/stdin", &text).await;
    shell.rejects("topics list --command-config /dev/stdin", b"", "no properties").await;
    for variable in ["MILEPOST_BOOTSTRAP", "MILEPOST_COMMAND_CONFIG", "MILEPOST_CLIENT_TLS_CA"] {
        // Without a user, the command cannot reach the default address even if it accepts the variable.
        let shell = Shell::new(dir, &[(variable, "")]);
        shell.fails("topics list --sasl-mechanism plain", &format!("{variable} is empty")).await;
    }
    for (right, wrong, reason) in [
        ("security.protocol=SASL_SSL", "", "need security.protocol"),
        ("SASL_SSL", "SASL_TLS", "security.protocol must be"),
        ("SASL_SSL", "SASL_PLAINTEXT", "a listener with TLS"),
        ("SASL_SSL", "SSL", "--sasl-mechanism"),
        ("SCRAM-SHA-512", "GSSAPI", "sasl.mechanism must be"),
        ("secret\"", "secret", "must have the form"),
        ("secret", "other", "SaslAuthenticationFailed"),
        ("ca.pem", "missing.pem", "missing.pem"),
    ] {
        fs::write(dir.join("saved"), text.replace(right, wrong)).unwrap();
        shell.fails("topics list --command-config saved", reason).await;
    }

    fs::write(dir.join("password"), "\u{feff}admin-secret\r\n \r\n").unwrap();
    let variables = [
        ("MILEPOST_BOOTSTRAP", &*format!(" {address} ,\n")),
        ("MILEPOST_CLIENT_TLS_CA", "ca.pem\r"),
        ("MILEPOST_SASL_MECHANISM", " scram-sha-512\n"),
        ("MILEPOST_SASL_USERNAME", "admin\n"),
        ("MILEPOST_SASL_PASSWORD_FILE", " password"),
        ("MILEPOST_INTERNAL_TLS", "Off "),
        ("MILEPOST_INTERNAL_TLS_CERTIFICATE", ""),
        ("MILEPOST_COMMAND_CONFIG", " "),
    ];
    let shell = Shell::new(dir, &variables);
    shell.ok("topics create t").await;
    shell.feed("cost --seconds 1 --sasl-password-file /dev/stdin", "admin-secret").await;
    shell.rejects("topics list --sasl-password-file /dev/stdin", b"admin-secret \n", "has spaces").await;
    fs::write(dir.join("users"), "SCRAM-SHA-512=[name=admin ,password=x]").unwrap();
    shell.warns("config check --initial-credentials-file users", "", "\"admin \" is used literally").await;
    let line = format!("topics list --bootstrap-server ,\tSASL_SSL://{address},\t{address},");
    assert_eq!(shell.listed(&line, "topic").await, ["t"]);
    shell.fails("topics list --bootstrap=", "empty").await;
    shell.fails("groups reset g --to-time 30M", "min or months").await;
    shell.ok(&format!("groups reset \u{202e}{} --topic t --to-time 2026-03-01 --execute", "g".repeat(3000))).await;
    let groups = shell.ok("groups list").await;
    assert!(groups.len() < 400 && groups.contains("?ggg"), "{groups}");
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_logs_in_again_when_its_session_ends() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &["--connections-max-reauth=3s"]).await;
    let admin = log_in(dir.path(), &broker, "admin");
    admin.ok("topics create t").await;
    admin.feed("write t", "a").await;
    let mut reader = admin.spawn("read t --follow");
    reader.stdout.as_mut().unwrap().read_u16().await.unwrap();
    admin.feed("users alter admin --password-file -", "new").await;
    let output = timeout(TEST_TIMEOUT, reader.wait_with_output()).await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("SaslAuthenticationFailed"), "{output:?}");
    broker.shut_down().await;
}
