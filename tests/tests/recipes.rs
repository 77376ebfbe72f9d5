//! Runs the recipes of the manual for Telegraf and Kafka Connect. The configurations are taken from
//! the page, and only their addresses and paths are replaced.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use weir_tests::gateway::http_get;
use weir_tests::kafka::script;
use weir_tests::tools::{Background, command, run, signal};
use weir_tests::{Gateway, free_port, installed, long, root, skipped, wait_for, wait_patiently};

/// Programs in Java are slow to start on a busy machine.
const LIMIT: Duration = Duration::from_secs(240);

#[test]
fn connect_copies_each_line_in_and_out_though_the_gateway_is_killed() {
    let mut gateway = Gateway::started("recipe-connect");
    let (port, folder) = (free_port(), gateway.folder().to_path_buf());
    let rest = ("127.0.0.1:8083", &*format!("127.0.0.1:{port}"));
    let jars = installed("kafka").join("kafka-4.3.1-connect");
    let changes = [
        ("127.0.0.1:9092", &*gateway.bootstrap()),
        ("/opt/kafka/libs", jars.to_str().unwrap()),
        rest,
    ];
    let worker = save(&folder, "worker.properties", &changes);
    let mut connect = script();
    connect.args(["connect", "org.apache.kafka.connect.cli.ConnectDistributed"]).arg(worker);
    let _connect = start(&mut connect, &folder.join("connect.log"));
    wait_for("Connect to serve", LIMIT, || {
        http_get("127.0.0.1", port, "/health").filter(|(code, _)| *code == 200)
    });

    let numbers = |all: Range<u32>| all.map(|number| format!("{number}\n")).collect::<String>();
    let mut file = File::create(folder.join("lines.txt")).unwrap();
    file.write_all(numbers(0..1_000).as_bytes()).unwrap();
    let connectors =
        save(&folder, "connectors.sh", &[("/srv/plant", folder.to_str().unwrap()), rest]);
    // A worker rejects changes while it rebalances. Repeating a PUT does no harm.
    wait_for("the connectors to be accepted", LIMIT, || {
        (run(command("bash -e").arg(&connectors)).code == Some(0)).then_some(())
    });
    let archived_up_to = |last: u32| {
        wait_for(&format!("line {last} in the archive"), LIMIT, || {
            let text = fs::read_to_string(folder.join("archive.txt")).ok()?;
            text.contains(&format!("\n{last}\n")).then_some(text)
        })
    };
    archived_up_to(999);
    for from in [1_000, 2_000] {
        file.write_all(numbers(from..from + 1_000).as_bytes()).unwrap();
        gateway.restart();
    }

    let archive = archived_up_to(2_999);
    let complete_lines = archive.rsplit_once('\n').unwrap().0.lines();
    assert_eq!(count_in_order(complete_lines.map(|line| line.parse().unwrap())), 3_000);
    let servers = gateway.bootstrap();
    let read = format!("kcat -b {servers} -C -t lines -e -q -X isolation.level=read_committed");
    assert_eq!(run(&mut command(&read)).success(), numbers(0..3_000));
}

#[test]
fn telegraf_brings_every_modbus_reading_to_postgresql_though_the_gateway_is_killed() {
    let (telegraf, python) =
        (installed("telegraf").join("telegraf"), installed("pymodbus").join("pymodbus/bin/python"));
    let is_ready = long() && telegraf.exists() && python.exists();
    let Some(programs) = Postgres::programs().filter(|_| is_ready) else {
        return skipped("Telegraf's recipes, for --long with Go: see tests/setup/install");
    };
    let mut gateway = Gateway::started("recipe-telegraf");
    gateway.weir(&["topic", "create", "pumps"]).success();
    let (port, folder) = (free_port(), gateway.folder().to_path_buf());
    let mut pump = Command::new(python);
    pump.arg(root().join("tests/clients/modbus_pump.py")).arg(port.to_string());
    let _pump = start(&mut pump, &folder.join("pump.log"));
    wait_for("the pump", LIMIT, || TcpStream::connect(("127.0.0.1", port)).ok());
    let database = Postgres::start(programs, &folder.join("postgres.log"));

    let broker = ("127.0.0.1:9092", &*gateway.bootstrap());
    let run_telegraf = |name: &str, change: (&str, &str)| {
        let config = save(&folder, name, &[broker, change]);
        start(Command::new(&telegraf).arg("--config").arg(&config), &config.with_extension("log"))
    };
    let address = format!("host=127.0.0.1 port={}", database.port);
    let run_writer = || run_telegraf("postgresql.conf", ("host=db.example port=5432", &address));
    let _poller = run_telegraf("modbus.conf", ("plc.example:502", &format!("127.0.0.1:{port}")));
    let writer = run_writer();

    let select = block("SELECT DISTINCT");
    let more_rows_than = |count: usize| {
        wait_for(&format!("more than {count} rows"), LIMIT, || {
            let rows = run(database.psql("plant").arg(&select)).stdout;
            (rows.lines().count() > count).then_some(rows)
        })
    };
    let mut rows = more_rows_than(2);
    for _ in 0..2 {
        gateway.kill();
        // The pump is polled several times during this outage.
        std::thread::sleep(Duration::from_secs(3));
        gateway.start();
        rows = more_rows_than(rows.lines().count() + 6);
    }
    writer.kill();
    let _writer = run_writer();
    let rows = more_rows_than(rows.lines().count() + 6);

    let strokes = rows.lines().map(|row| row.split_once("|pump1|4.2|").expect(row).1);
    let strokes: Vec<u32> = strokes.map(|number| number.parse().unwrap()).collect();
    assert!(strokes.iter().copied().eq(1..=strokes.len() as u32), "{rows}");
    let read = format!("kcat -b {} -C -t pumps -c 1 -q -f %k=%s", gateway.bootstrap());
    let first = run(&mut command(&read)).success();
    assert_eq!(first.trim(), r#"pump1={"bar":4.2,"pump":"pump1","strokes":1}"#);
}

/// Returns the code block of the page that starts with this text.
fn block(start: &str) -> String {
    let page = fs::read_to_string(root().join("edge-node/docs/kafka.md")).unwrap();
    let mut blocks = page.split("```").skip(1).step_by(2).map(|it| it.split_once('\n').unwrap().1);
    blocks.find(|block| block.starts_with(start)).expect(start).into()
}

/// Saves the block whose first line names a file, with some replacements.
fn save(folder: &Path, name: &str, changes: &[(&str, &str)]) -> PathBuf {
    let mut text = block(&format!("# {name}\n"));
    for (old, new) in changes {
        assert!(text.contains(old), "{name} does not contain {old}");
        text = text.replace(old, new);
    }
    fs::write(folder.join(name), text).unwrap();
    folder.join(name)
}

fn start(command: &mut Command, log: &Path) -> Background {
    let log = File::options().append(true).create(true).open(log).unwrap();
    Background::new(command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log))
}

/// Counts the distinct numbers, which start at 0. They may repeat, but none may be left out.
fn count_in_order(numbers: impl Iterator<Item = u32>) -> u32 {
    numbers.fold(0, |next, number| {
        assert!(number <= next, "{next} is missing before {number}");
        next.max(number + 1)
    })
}

/// A PostgreSQL server with the user `telegraf` and the database `plant`.
struct Postgres {
    programs: PathBuf,
    data: PathBuf,
    port: u16,
    server: std::process::Child,
}

impl Postgres {
    /// The directory in which Debian keeps the programs.
    fn programs() -> Option<PathBuf> {
        let versions = fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
        versions.map(|it| it.path().join("bin")).find(|it| it.join("initdb").exists())
    }

    fn start(programs: PathBuf, log: &Path) -> Postgres {
        const NOBODY: u32 = 65_534;
        let port = free_port();
        // PostgreSQL refuses to run as root, and another user may not reach the checkout.
        let data =
            std::env::temp_dir().join(format!("weir-postgres-{}-{port}", std::process::id()));
        fs::create_dir(&data).unwrap();
        let is_root = fs::metadata(&data).unwrap().uid() == 0;
        if is_root {
            chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let program = |name: &str| {
            let mut command = Command::new(programs.join(name));
            if is_root {
                command.uid(NOBODY).gid(NOBODY);
            }
            command.current_dir(&data).env("LC_ALL", "C").arg("-D").arg(&data);
            command
        };
        run(program("initdb").args(["--no-sync", "--auth=trust", "--username=telegraf"])).success();
        let mut server = program("postgres");
        server.args(["-F", "-h", "127.0.0.1", "-k", "", "-p", &port.to_string()]);
        let server = server.stderr(File::create(log).unwrap()).spawn().unwrap();
        let database = Postgres { programs, data, port, server };
        wait_for("PostgreSQL to serve", LIMIT, || {
            run(database.psql("postgres").arg("CREATE DATABASE plant")).code.filter(|it| *it == 0)
        });
        database
    }

    /// A client that runs the statement in its next argument.
    fn psql(&self, database: &str) -> Command {
        let mut psql = Command::new(self.programs.join("psql"));
        let port = self.port.to_string();
        psql.args(["-XAt", "-h", "127.0.0.1", "-p", &port, "-U", "telegraf", "-d", database, "-c"]);
        psql
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // The immediate shutdown, which also ends the server's child processes.
        signal(self.server.id(), "QUIT");
        wait_patiently(LIMIT, || self.server.try_wait().ok().flatten());
        fs::remove_dir_all(&self.data).ok();
    }
}
