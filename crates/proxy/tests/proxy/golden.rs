//! Tests that replies equal those of Redis byte for byte, and that field names match.

use std::collections::BTreeSet;

use meridian_proxy::{ProcessSettings, settings_page};
use meridian_resp::Value;

use crate::{memory::Running, oracle::Oracle};

/// Each block is sent on a fresh connection, line by line.
const SAME: &str = "
HELLO abc
HELLO 4
HELLO 1
HELLO 99999999999999999999
HELLO 3 FOO
HELLO 3 AUTH a
HELLO 3 AUTH a b
HELLO 3 SETNAME
HELLO 3 SETNAME a\tb
HELLO 3 SETNAME ok AUTH x y
AUTH
AUTH a
AUTH a b
AUTH default anything
AUTH a b c

PING
ping hello
PING a b
ECHO
ECHO x
ECHO x y
SELECT
SELECT x
SELECT 16
SELECT -1
SELECT 99999999999
SELECT 15
SELECT 0
RESET x
RESET
NOPE
NOPE a b c
GET
SET k

MULTI x
EXEC
DISCARD
UNWATCH
WATCH
MULTI
MULTI
WATCH a
PING
EXEC
MULTI
SET a 1
GET a
SELECT 3
SET a 2
GET a
SELECT x
ECHO b
CLIENT GETNAME
CLIENT SETNAME me
CLIENT GETNAME
UNWATCH
EXEC
GET a
SELECT 0
GET a
MULTI
NOPE
SET a 5
EXEC
GET a
MULTI
SET a
EXEC
MULTI
SET a 7
DISCARD
GET a
EXEC
MULTI
EXEC x
EXEC
MULTI
EXEC
MULTI
HELLO 3
GET none
HELLO 2
GET none
EXEC x
DISCARD
MULTI
GET none
GET none
EXEC
WATCH a b
MULTI
GET a
EXEC
WATCH a
UNWATCH
MULTI
RESET
EXEC

CLIENT
CLIENT FOO
CLIENT ID x
CLIENT LIST TYPE
CLIENT LIST TYPE x
CLIENT LIST TYPE master
CLIENT LIST TYPE pubsub
CLIENT LIST ID
CLIENT LIST ID x
CLIENT LIST ID 99999
CLIENT LIST FOO
CLIENT KILL
CLIENT KILL 1.2.3.4:5
CLIENT KILL ID 0
CLIENT KILL ID x
CLIENT KILL ID -1
CLIENT KILL ID 99999
CLIENT KILL TYPE x
CLIENT KILL TYPE replica
CLIENT KILL USER nope
CLIENT KILL SKIPME maybe
CLIENT KILL ID 5 6
CLIENT KILL FOO bar
CLIENT KILL ADDR 1.2.3.4:5 LADDR 1.2.3.4:6 TYPE normal USER default SKIPME no
CLIENT SETNAME
CLIENT SETNAME a\tb
CLIENT SETNAME me
CLIENT GETNAME
CLIENT SETNAME 
CLIENT GETNAME
CLIENT REPLY
CLIENT REPLY x
CLIENT REPLY on
CLIENT NO-EVICT
CLIENT NO-EVICT x
CLIENT NO-EVICT on
CLIENT NO-EVICT OFF

CLIENT TRACKING
CLIENT TRACKING x
CLIENT TRACKING on FOO
CLIENT TRACKING on REDIRECT
CLIENT TRACKING on REDIRECT x
CLIENT TRACKING on REDIRECT 99999
CLIENT TRACKING on REDIRECT 0
CLIENT TRACKING on PREFIX a
CLIENT TRACKING on PREFIX
CLIENT TRACKING on OPTIN OPTOUT
CLIENT TRACKING on BCAST OPTIN
CLIENT TRACKING on BCAST PREFIX foo PREFIX fo
CLIENT TRACKING off FOO
CLIENT CACHING
CLIENT CACHING yes
CLIENT GETREDIR
CLIENT GETREDIR x
CLIENT TRACKINGINFO
CLIENT TRACKINGINFO x
CLIENT TRACKING on
CLIENT GETREDIR
CLIENT TRACKINGINFO
CLIENT CACHING yes
CLIENT CACHING no
CLIENT CACHING x
CLIENT TRACKING on BCAST
CLIENT TRACKING on OPTIN NOLOOP
CLIENT TRACKINGINFO
CLIENT CACHING yes
CLIENT TRACKINGINFO
PING
CLIENT TRACKINGINFO
CLIENT CACHING yes
MULTI
CLIENT TRACKINGINFO
EXEC
CLIENT TRACKINGINFO
CLIENT TRACKING on OPTOUT
CLIENT TRACKING off
CLIENT TRACKING on OPTOUT
CLIENT CACHING no
CLIENT TRACKINGINFO
CLIENT TRACKING off
CLIENT TRACKING on BCAST PREFIX foo PREFIX bar
CLIENT TRACKING on
CLIENT TRACKING on BCAST PREFIX fo
CLIENT TRACKING on BCAST PREFIX foox
CLIENT TRACKING on BCAST PREFIX x
CLIENT TRACKINGINFO
RESET
CLIENT TRACKINGINFO
CONFIG GET tracking-table-max-keys
CONFIG SET tracking-table-max-keys -1
CONFIG SET tracking-table-max-keys x

CONFIG
CONFIG FOO
CONFIG GET
CONFIG GET nope
CONFIG GET TIMEOUT timeout
CONFIG GET tcp-keepaliv*
CONFIG GET maxclient[s]
CONFIG GET client-output-buffer-limit
CONFIG GET client-query-buffer-limit
CONFIG GET databases
CONFIG GET save
CONFIG SET
CONFIG SET foo bar
CONFIG SET maxclients
CONFIG SET maxclients 10 timeout
CONFIG SET maxclients x
CONFIG SET maxclients 0
CONFIG SET maxclients 4294967296
CONFIG SET maxclients 10 maxclients 11
CONFIG SET maxclients 10 nope 11
CONFIG SET databases 3
CONFIG SET timeout -1
CONFIG SET timeout 1.5
CONFIG SET tcp-keepalive -1
CONFIG SET tcp-keepalive 2147483648
CONFIG SET proto-max-bulk-len 10
CONFIG SET proto-max-bulk-len x
CONFIG SET proto-max-bulk-len 1tb
CONFIG SET proto-max-bulk-len -1
CONFIG SET client-query-buffer-limit 5
CONFIG SET client-output-buffer-limit x
CONFIG SET timeout 7 maxclients x
CONFIG GET timeout
CONFIG SET timeout 0 tcp-keepalive 301
CONFIG GET tcp-keepalive
CONFIG SET tcp-keepalive 300
CONFIG RESETSTAT
CONFIG REWRITE

WAIT
WAIT x 0
WAIT 0 x
WAIT 0 -1
WAIT 0 1.5
SAVE x
BGSAVE x
BGSAVE SCHEDULE x
LASTSAVE x
BGREWRITEAOF x
MEMORY
MEMORY FOO
MEMORY PURGE
MEMORY PURGE x
MEMORY DOCTOR x
SLOWLOG
SLOWLOG FOO
SLOWLOG RESET
SLOWLOG LEN
SLOWLOG GET
SLOWLOG GET 0
SLOWLOG GET -1
SLOWLOG GET -2
SLOWLOG GET x
SLOWLOG GET 1 2
LATENCY
LATENCY FOO
LATENCY LATEST
LATENCY HISTORY
LATENCY HISTORY command
LATENCY RESET
LATENCY RESET command
LATENCY GRAPH
LATENCY GRAPH command
LATENCY HISTOGRAM nope
CLIENT PAUSE
CLIENT PAUSE x
CLIENT PAUSE -1
CLIENT PAUSE 1 FOO
CLIENT PAUSE 0
CLIENT UNPAUSE
CLIENT UNPAUSE x
CLIENT UNBLOCK
CLIENT UNBLOCK x
CLIENT UNBLOCK 99999
CLIENT UNBLOCK 99999 FOO
ROLE x

DEBUG
DEBUG FOO
DEBUG ERROR
DEBUG ERROR WRONGPASS
DEBUG SLEEP
DEBUG SLEEP 0
DEBUG SLEEP x
DEBUG PROTOCOL
DEBUG PROTOCOL a b
DEBUG PROTOCOL string
DEBUG PROTOCOL integer
DEBUG PROTOCOL double
DEBUG PROTOCOL null
DEBUG PROTOCOL array
DEBUG PROTOCOL set
DEBUG PROTOCOL map
DEBUG PROTOCOL attrib
DEBUG PROTOCOL push
DEBUG PROTOCOL bignum
DEBUG PROTOCOL verbatim
DEBUG PROTOCOL true
DEBUG PROTOCOL FALSE
DEBUG PROTOCOL none
CLUSTER
CLUSTER KEYSLOT
TIME x
ACL SETUSER bob reset on >p ~k* %R~r* &c* +@hash +config|get (+get ~s*)
ACL GETUSER bob
ACL USERS
ACL SETUSER bob +nope
ACL SETUSER bob -@nope
ACL SETUSER bob %x~a
ACL SETUSER bob allkeys ~a
ACL SETUSER bob allchannels &a
ACL SETUSER bob <nope
ACL SETUSER bob #abc
ACL SETUSER bob +config|get|x
ACL SETUSER bob (+get
ACL GETUSER bob
ACL DRYRUN bob hget k y
ACL DRYRUN bob get s1
ACL DRYRUN bob config get x
ACL DELUSER bob bob nope
ACL GETUSER nope
ACL DELUSER default
ACL DELUSER nope nope2
ACL DRYRUN default get x
ACL DRYRUN nope get x
ACL DRYRUN default nope x
ACL DRYRUN default get
ACL DRYRUN default client
ACL GENPASS 0
ACL GENPASS 4097
ACL GENPASS x
ACL GENPASS 1 2
ACL LOG x
ACL LOG 1 2
ACL SAVE
ACL LOAD
CONFIG SET requirepass secret
INFO nope
QUIT x
PING
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_equal_those_of_redis() {
    let Some(oracle) = Oracle::start().await else { return };
    let running = Running::start(ProcessSettings::default()).await;
    for block in SAME.split("\n\n") {
        let mut theirs = oracle.connect().await;
        let mut ours = running.connect().await;
        for line in block.lines().filter(|line| !line.is_empty()) {
            let expected = theirs.call(line).await;
            let got = ours.call(line).await;
            let shown =
                |reply: &Option<Vec<u8>>| reply.as_deref().map(|bytes| bytes.escape_ascii().to_string());
            assert_eq!(shown(&got), shown(&expected), "{line:?}");
            if got.is_none() {
                break;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn samples_of_replies_are_those_of_redis() {
    let Some(oracle) = Oracle::start().await else { return };
    let running = Running::start(ProcessSettings::default()).await;
    let mut theirs = oracle.connect().await;
    let mut ours = running.connect().await;
    // The replies are not compared, because they name the server.
    assert!(theirs.call("HELLO 3").await.is_some() && ours.call("HELLO 3").await.is_some());
    for kind in [
        "string", "integer", "double", "null", "array", "set", "map", "attrib", "bignum", "verbatim", "true",
        "FALSE", "none",
    ] {
        let line = format!("DEBUG PROTOCOL {kind}");
        assert_eq!(theirs.call(&line).await, ours.call(&line).await, "{line:?}");
    }
    // Redis 7.0 sends the message first, 8.0 the reply.
    let message = theirs.call("DEBUG PROTOCOL push").await;
    let reply = theirs.reply().await;
    assert_eq!((ours.call("DEBUG PROTOCOL push").await, ours.reply().await), (reply, message));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_is_asked_for_as_in_redis() {
    let Some(oracle) = Oracle::start().await else { return };
    let running = Running::start(ProcessSettings::default()).await;
    let mut theirs = oracle.connect().await;
    let mut ours = running.connect().await;
    assert_eq!(theirs.call("CONFIG SET requirepass pw").await, ours.call("CONFIG SET requirepass pw").await);
    assert_eq!(theirs.call("PING").await, ours.call("PING").await);
    let mut theirs = oracle.connect().await;
    let mut ours = running.connect().await;
    for line in [
        "PING",
        "NOPE",
        "GET",
        "CLIENT ID",
        "AUTH no",
        "AUTH default no",
        "AUTH other pw",
        "HELLO 3 AUTH default no",
        "CONFIG GET requirepass",
        "AUTH pw",
        "CONFIG GET requirepass",
        "RESET",
        "PING",
        "AUTH default pw",
        "PING",
    ] {
        assert_eq!(theirs.call(line).await, ours.call(line).await, "{line:?}");
    }
    let reply = running.connect().await.text("HELLO 3").await;
    assert!(reply.starts_with("NOAUTH HELLO must be called with the client already authenticated"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fields_of_a_client_are_those_of_redis_in_their_order() {
    let Some(oracle) = Oracle::start().await else { return };
    let running = Running::start(ProcessSettings::default()).await;
    let names = |line: &str| -> Vec<String> {
        let fields =
            line.trim_end().split(' ').map(|field| field.split('=').next().unwrap_or(field).to_owned());
        fields.collect()
    };
    let mut expected = names(&oracle.connect().await.text("CLIENT INFO").await);
    // Added in Redis 7.4.
    let multi = expected.iter().position(|name| name == "multi").expect("shown");
    expected.insert(multi + 1, "watch".to_owned());
    // Added in Redis 7.2.
    expected.extend(["lib-name".to_owned(), "lib-ver".to_owned()]);
    assert_eq!(names(&running.connect().await.text("CLIENT INFO").await), expected);
}

/// Dashboards look up fields by name. meridian also has the fields of later Redis versions, so extra fields are
/// allowed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn info_has_every_field_of_a_redis_in_its_order() {
    let Some(oracle) = Oracle::start().await else { return };
    let running = Running::start(ProcessSettings::default()).await;
    // Redis shows some fields only with AOF enabled.
    assert_eq!(oracle.connect().await.text("CONFIG SET appendonly yes").await, "OK");
    let fields = |text: String| -> Vec<String> {
        let lines = text.lines().filter(|line| !line.is_empty());
        let names = lines.map(|line| line.split(':').next().unwrap_or(line).to_owned());
        names.filter(|name| !name.starts_with("cmdstat_") && !name.starts_with("db")).collect()
    };
    for sections in ["INFO", "INFO default", "INFO server", "INFO CPU clients nope"] {
        let theirs = fields(oracle.connect().await.text(sections).await);
        let ours = fields(running.connect().await.text(sections).await);
        let mut rest = ours.iter();
        for name in &theirs {
            assert!(
                rest.any(|own| own == name),
                "{sections}: {name} is missing, or stands elsewhere: {ours:?}"
            );
        }
        let titles = |fields: &[String]| fields.iter().filter(|name| name.starts_with('#')).count();
        assert_eq!(titles(&ours), titles(&theirs), "{sections}");
    }
}

/// Tools query settings by name, and treat a missing one as a sign of an unknown server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_get_knows_every_name_of_a_redis() {
    let Some(oracle) = Oracle::start().await else { return };
    let Value::Array(theirs) = oracle.connect().await.value("CONFIG GET *").await else { panic!("an array") };
    // The page is generated from the same tables that CONFIG GET uses.
    let page = settings_page();
    let ours: BTreeSet<&str> =
        page.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter)).collect();
    let names = theirs.iter().step_by(2).filter_map(Value::as_str);
    let missing: Vec<&str> = names.filter(|name| !ours.contains(name)).collect();
    assert!(theirs.len() > 200 && missing.is_empty(), "{missing:?}");
}
