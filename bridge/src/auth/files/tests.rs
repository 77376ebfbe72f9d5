//! Files as people have them. The hashes were made by `mosquitto_passwd` 2.0.11, by the reference
//! implementation of Argon2, and by Python's `hashlib`.

#![allow(clippy::unwrap_used)]

use super::super::Authority;
use super::*;
use std::sync::mpsc;
use weir_core::auth::scram::Mechanism;
use weir_core::auth::{Client, MqttAction, Principal, Rights};

/// Everybody's password is `s3cret`.
const PASSWORDS: &str = "\
# users of plant 7
ann:$argon2id$v=19$m=47104,t=1,p=1$pU3KGCUwux1tEyze1iN7LtkeP3IfyxlxF0SU1kk8nVw0YL4xIB5p/tqg7ui5mX\
9cfCmZ/a/lkyU81lSvTfrXFA$RDp6NtJHa4OLkENaPtkyd5eyjzjhG0LwfxeZyU/u3xdq2HBV5VmenXr+OdTuppjLz2cNPCDm\
PJ72Y/pf3B+oEg
bob:$6$pU3KGCUwux1tEyze$+tK1Q3fMLBFf6KmhudfxI1wYRWERm0j229FPlNU5Unl63Liq7urKvAb+Fwmg2dZHmEeydLobS\
JkXqUfV+xnb1Q==
carl:$7$1000$pU3KGCUwux1tEyze1iN7LtkeP3IfyxlxF0SU1kk8nVw0YL4xIB5p/tqg7ui5mX9cfCmZ/a/lkyU81lSvTfrX\
FA==$1wncQch7nZlbhncnBQIbjWydd5a/aLYXQKx+MiHNTC96xDcaCBpy3RaPDhMmCUsfEiKAJPeOJYlTJvTpnB8wbw==

dora:$7$101$Lt0cgeFxOLyx5FKM$nY03vm0+rR1SMik4hIqojXFYkf+b5JOS2N2vB8LG1Z+zMei/NhATeDnZDU/hbmB8zfeE\
U9izUnbn0lMD/mlKxQ==
";

/// A data folder with the two files in it. It goes with the test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Folder {
        let folder = std::env::temp_dir().join(format!("weir-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).unwrap();
        Folder(folder)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> &Folder {
        fs::write(self.0.join(name), content).unwrap();
        self
    }

    fn open(&self) -> Result<Arc<Files>, String> {
        let path = |name| Some(self.0.join(name)).filter(|path| path.exists());
        let (password_file, acl_file) = (path("passwords"), path("acl"));
        let folder = self.0.clone();
        Files::open(Settings {
            anonymous: false,
            default: Permission::Allow,
            password_file,
            acl_file,
            folder,
        })
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn authority(files: &Arc<Files>) -> Arc<Authority> {
    let authority = Authority::new(&[7; 32]);
    authority.set_files(files.clone());
    authority.set_rights(Arc::new(Rights::new(Arc::default(), files.local())));
    authority
}

/// The iterations of a user's credentials.
fn iterations(files: &Files, user: &str) -> Vec<(Mechanism, u32)> {
    let local = files.local();
    let credentials = local.users.get(user).into_iter().flatten();
    credentials.map(|one| (one.mechanism, one.iterations)).collect()
}

#[test]
fn a_password_of_every_form_is_renewed_for_scram_when_it_was_right_once() {
    let folder = Folder::new("renew");
    let files = folder.write("passwords", PASSWORDS).open().unwrap();
    let authority = authority(&files);
    let check = |user, password| smol::block_on(authority.check(user, password));
    let both = vec![(Mechanism::Sha256, 4_096), (Mechanism::Sha512, 4_096)];
    let before = [vec![], vec![], vec![(Mechanism::Sha512, 1_000)], vec![(Mechanism::Sha512, 101)]];
    for (user, before) in ["ann", "bob", "carl", "dora"].into_iter().zip(before) {
        assert!(!check(user, b"s3cre"), "{user}");
        assert_eq!(iterations(&files, user), before);
        assert!(check(user, b"s3cret"), "{user}");
        let token = authority.token(user, 1);
        // Until the renewal has ended: a login before that would get none.
        drop(smol::block_on(authority.renewals.acquire()));
        assert_eq!(iterations(&files, user), both, "{user} is not renewed beside the login");
        authority.set_rights(Arc::new(Rights::new(Arc::default(), files.local())));
        assert_eq!(authority.user_of(&token, 0).as_deref(), Some(user), "the session ended");
    }
    assert!(!check("eve", b"s3cret"));
    // It is kept, and bound to the line.
    drop(authority);
    // The last renewal's thread may still hold the files, which are written when they are dropped.
    let give_up_at = Instant::now() + Duration::from_secs(60);
    while Arc::strong_count(&files) > 1 && Instant::now() < give_up_at {
        std::thread::sleep(Duration::from_millis(10));
    }
    drop(files);
    let mode = fs::metadata(folder.0.join("logins")).unwrap().mode();
    assert_eq!(mode & 0o777, 0o600);
    let line = PASSWORDS.lines().find(|line| line.starts_with("bob")).unwrap();
    let other = PASSWORDS.replace(line, &line.replace("$+tK1", "$AAAA"));
    let files = folder.write("passwords", other).open().unwrap();
    assert_eq!(iterations(&files, "ann"), both);
    assert_eq!(iterations(&files, "bob"), []);
}

#[test]
fn files_are_read_however_they_were_saved() {
    let text = PASSWORDS.replace('\n', "\r\n").replace("dora:", " dora : ");
    let wide: Vec<u16> = "\u{feff}".encode_utf16().chain(text.encode_utf16()).collect();
    let wide: Vec<u8> = wide.iter().flat_map(|unit| unit.to_le_bytes()).collect();
    let page = [b"# S\xfcd\nM\xfcller:$6$\n", text.as_bytes()].concat();
    let marked = [text::UTF8_MARK, text.as_bytes()].concat();
    let folder = Folder::new("saved");
    for saved in [text.into_bytes(), wide, page, marked] {
        let files = folder.write("passwords", saved).open().unwrap();
        let names: Vec<String> = files.local().names.iter().cloned().collect();
        assert_eq!(names, ["ann", "bob", "carl", "dora"]);
    }
}

#[test]
fn a_line_that_cannot_be_used_is_named_and_costs_nobody_else_the_login() {
    let good = PASSWORDS.lines().nth(2).unwrap();
    let lines = [
        good,
        "eve:plain",
        ":$6$a$b",
        "fay:$5$abc$def",
        "gus:$7$0$AAAAAAAAAAAAAAAA$AAAA",
        &good[..40],
        "hal:$6$AAAA$AAAA",
        "ida:$argon2id$v=19$m=4194304,t=1,p=1$AAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAA",
        "no colon",
    ];
    let (users, problems) = passwords::read(&lines.join("\n"));
    assert_eq!(users.keys().collect::<Vec<_>>(), ["bob"]);
    let told = [
        "line 2: eve cannot log in: the password is not hashed: run `mosquitto_passwd -U FILE`",
        "line 3: there is no name",
        "line 4: fay cannot log in: \"$5$\" is not a hash type",
        "line 5: gus cannot log in: the iteration count must be between 1",
        "line 6: bob is listed more than once",
        "line 7: hal cannot log in: the password hash is truncated",
        "line 8: ida cannot log in: each login would need 4096 MiB",
    ];
    assert_eq!(problems.len(), told.len(), "{problems:?}");
    for (problem, told) in problems.iter().zip(told) {
        assert!(problem.starts_with(told), "{problem}");
    }
}

#[test]
fn rules_are_read_as_mosquitto_reads_them() {
    let text = "topic read public/#\r\n\r\n  # comment\r\nuser ann b\r\ntopic plant/1\r\n\
                topic deny plant/1/secret\r\ntopic\twrite  with space\r\ntopic read own/%u\r\n\
                pattern readwrite devices/%u/+\r\nuser bob\r\npattern write ids/%c\r\n";
    let acl::Contents { rules, users, remarks } = acl::read(text).unwrap();
    assert_eq!(remarks.len(), 1, "{remarks:?}");
    assert!(remarks[0].starts_with("line 8 has no effect"), "{remarks:?}");
    let local =
        Local { anonymous: true, mqtt: Some(AclFile::new(rules, users)), ..Local::default() };
    let rights = Rights::new(Arc::default(), Arc::new(local));
    for (user, publishes, receives, topic) in [
        ("", false, true, "public/a"),
        ("ann b", false, false, "public/a"),
        ("ann b", true, true, "plant/1"),
        ("ann b", false, false, "plant/1/secret"),
        ("ann b", true, false, "with space"),
        ("ann b", false, false, "own/ann b"),
        ("ann b", true, true, "devices/ann b/x"),
        ("bob", false, false, "devices/ann b/x"),
        ("bob", true, false, "ids/client"),
        ("", true, false, "ids/client"),
    ] {
        let principal = match user {
            "" => Principal::Anonymous,
            user => Principal::User(user.into()),
        };
        let client = Client { principal: &principal, host: "" };
        let may = |action| rights.allows_mqtt(&client, "client", action, topic);
        let found = (may(MqttAction::Publish), may(MqttAction::Receive));
        assert_eq!(found, (publishes, receives), "{user} {topic}");
    }
    let errors = acl::read("topic\nuser\ntopic write a/#/b\ntopic reed x\nusr x\n").unwrap_err();
    let told = [
        "\"\" is not a valid MQTT",
        "a name is missing",
        "\"a/#/b\" is not a valid MQTT",
        "unknown access type \"reed\"",
        "unknown keyword \"usr\"",
    ];
    for (number, (error, told)) in (1..).zip(errors.iter().zip(told)) {
        assert!(error.starts_with(&format!("line {number}: {told}")), "{error}");
    }
}

#[test]
fn what_could_be_used_last_holds_until_the_file_is_mended() {
    let folder = Folder::new("mended");
    folder.write("acl", "topic reed x");
    let error = folder.open().err().unwrap();
    let expected = "line 1: unknown access type \"reed\": expected read, write, readwrite or deny";
    assert!(error.ends_with(&format!("acl: {expected}")), "{error}");
    let files = folder.write("acl", "topic read x").open().unwrap();
    let (tell, told) = mpsc::channel();
    files.watch(move |local| tell.send(local).unwrap()).unwrap();
    let rules = |local: Arc<Local>| local.mqtt.as_ref().unwrap().rules().len();
    let next = || rules(told.recv_timeout(Duration::from_secs(30)).unwrap());
    assert_eq!(next(), 1);
    folder.write("acl", "topic reed x\ntopic read y\ntopic read z");
    assert!(files.take(&folder.0.join("acl")).is_err());
    assert_eq!(rules(files.local()), 1);
    // A start in between finds it broken, too.
    assert_eq!(rules(folder.open().unwrap().local()), 1);
    folder.write("acl", "topic read x\ntopic read y");
    assert_eq!(next(), 2);
}

#[test]
fn a_user_whose_lines_are_removed_stays_confined_to_the_file() {
    let folder = Folder::new("former-users");
    let has_ann = || folder.open().unwrap().local().mqtt.as_ref().unwrap().has_user("ann");
    folder.write("acl", "user ann\ntopic read x");
    assert!(has_ann());
    folder.write("acl", "user bob\ntopic read x");
    assert!(has_ann(), "after a restart");
    // A start without the file forgets its users.
    fs::remove_file(folder.0.join("acl")).unwrap();
    drop(folder.open().unwrap());
    folder.write("acl", "user bob\ntopic read x");
    assert!(!has_ann());
}
