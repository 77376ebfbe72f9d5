//! Users as the gateway is asked for them, for `weir user` and the console.

use crate::cli::Failure;
use crate::cli::acl::{self, Removed, acls, is_last_administrator, principal};
use crate::cli::said::Refusal;
use serde::Serialize;
use std::collections::BTreeMap;
use weir_bridge::auth::{random_salt, salted};
use weir_bridge::client::{Broker, Client, Error};
use weir_core::auth::scram::{ITERATIONS_MIN, Mechanism};
use weir_core::auth::{Acl, Permission};
use weir_core::error::ErrorCode;
use weir_core::wire::quotas::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};

/// How a user can log in.
struct Known {
    mechanisms: Vec<Mechanism>,
    /// The setting that names the password file with this user; `None`: a user of the site.
    file: Option<String>,
}

async fn known(client: &Client) -> Result<BTreeMap<String, Known>, Error> {
    let request = DescribeUserScramCredentialsRequest { users: None };
    let described = client.retry(Broker::Any, async || {
        let answer = client.request(Broker::Any, &request).await?;
        Error::check(answer.error_code, || "asking for users".into())?;
        Ok(answer.results)
    });
    let described = described.await?.into_iter().filter(|one| one.error_code == ErrorCode::NONE);
    let known = described.map(|one| {
        let infos = one.credential_infos.iter();
        let mechanisms = infos.filter_map(|info| Mechanism::of_code(info.mechanism)).collect();
        (one.user, Known { mechanisms, file: one.error_message })
    });
    Ok(known.collect())
}

/// Whether the site has a user of this name; a password file does not count.
pub async fn is_site_user(client: &Client, name: &str) -> Result<bool, Error> {
    Ok(known(client).await?.get(name).is_some_and(|known| known.file.is_none()))
}

/// A user as programs read it.
#[derive(Serialize)]
pub struct User {
    pub user: String,
    pub administrator: bool,
    pub mechanisms: Vec<&'static str>,
    /// `site`, or the setting that names a file.
    pub from: String,
}

pub async fn users(client: &Client) -> Result<Vec<User>, Error> {
    let known = known(client).await?;
    let acls = acls(client).await?.site;
    let administrators: Vec<&Acl> = acls.iter().filter(|it| it.makes_administrator()).collect();
    let user = |(user, known): (String, Known)| User {
        administrator: administrators.iter().any(|acl| acl.principal == principal(&user)),
        mechanisms: known.mechanisms.into_iter().map(Mechanism::name).collect(),
        from: known.file.unwrap_or_else(|| "site".into()),
        user,
    };
    Ok(known.into_iter().map(user).collect())
}

/// Fails if the site has a user of this name already.
pub async fn check_new(client: &Client, name: &str) -> Result<(), Refusal> {
    match known(client).await?.get(name) {
        Some(Known { file: None, .. }) => {
            let hint = format!("`weir user password {name}` changes the password");
            Err(format!("user {name} exists already: {hint}").into())
        }
        _ => Ok(()),
    }
}

/// Adds a user; says whether that is the first administrator.
pub async fn add(
    client: &Client,
    name: &str,
    password: &str,
    administrator: bool,
) -> Result<bool, Refusal> {
    check_new(client, name).await?;
    let is_first = !acls(client).await?.site.iter().any(Acl::makes_administrator);
    set_password(client, name, password).await?;
    if is_first || administrator {
        // Last: from then on only administrators may do what this does.
        acl::create(client, &[acl::administrator(&principal(name))]).await?;
    }
    Ok(is_first)
}

/// Fails if the site has no user of this name whose password can be changed.
pub async fn check_changeable(client: &Client, name: &str) -> Result<(), Refusal> {
    changeable(&known(client).await?, name).map(drop)
}

pub async fn change_password(client: &Client, name: &str, password: &str) -> Result<(), Refusal> {
    check_changeable(client, name).await?;
    set_password(client, name, password).await
}

fn changeable<'a>(known: &'a BTreeMap<String, Known>, name: &str) -> Result<&'a Known, Refusal> {
    let why = match known.get(name) {
        Some(known @ Known { file: None, .. }) => return Ok(known),
        Some(Known { file: Some(file), .. }) => {
            format!("{name} is a user of {file}: change that file by `mosquitto_passwd`")
        }
        None => format!("there is no user {name}: `weir user list` shows all users"),
    };
    Err(why.into())
}

/// Salted here: the password itself is not sent.
async fn set_password(client: &Client, name: &str, password: &str) -> Result<(), Refusal> {
    let mut upsertions = Vec::new();
    for mechanism in Mechanism::ALL {
        let salt = random_salt()?;
        upsertions.push(ScramCredentialUpsertion {
            name: name.into(),
            mechanism: mechanism as i8,
            iterations: ITERATIONS_MIN as i32,
            salt: salt.to_vec().into(),
            salted_password: salted(mechanism, password.as_bytes(), &salt, ITERATIONS_MIN).into(),
        });
    }
    let request = AlterUserScramCredentialsRequest { deletions: Vec::new(), upsertions };
    Ok(alter(client, &request).await?)
}

async fn alter(client: &Client, request: &AlterUserScramCredentialsRequest) -> Result<(), Error> {
    let altered = client.retry(Broker::Controller, async || {
        let answer = client.request(Broker::Controller, request).await?;
        for result in answer.results {
            let why = result.error_message.unwrap_or_default();
            Error::check(result.error_code, || format!("changing user {}: {why}", result.user))?;
        }
        Ok(())
    });
    altered.await
}

/// The user that a client has logged in as, and a client that does not log in: one that removes
/// itself cannot log in any more.
pub struct Own {
    pub name: String,
    pub anonymous: Client,
}

/// Removes users and the ACLs that allow them something. Denials stay: a certificate or a password
/// file may have the same name, and a denial may be all that closes a resource to other users.
pub async fn remove(
    client: &Client,
    names: &[String],
    own: Option<Own>,
) -> Result<Removed, Refusal> {
    let known = known(client).await?;
    let mut theirs = acls(client).await?.site;
    let is_of = |acl: &Acl, name: &String| acl.principal == principal(name);
    if let Some(Own { name, .. }) = &own
        && theirs.iter().any(|acl| acl.makes_administrator() && !is_of(acl, name))
    {
        let why = format!(
            "another administrator has to remove {name}, who could not delete the ACLs afterwards"
        );
        return Err(Failure::Failed(why).into());
    }
    let mut deletions = Vec::new();
    for name in names {
        let mechanisms = &changeable(&known, name)?.mechanisms;
        let deletion = |mechanism: &Mechanism| ScramCredentialDeletion {
            name: name.clone(),
            mechanism: *mechanism as i8,
        };
        deletions.extend(mechanisms.iter().map(deletion));
    }
    // A later user of the same name must not get these permissions.
    let is_theirs = |acl: &Acl| names.iter().any(|name| is_of(acl, name));
    let is_last = is_last_administrator(&theirs, is_theirs);
    theirs.retain(is_theirs);
    let (theirs, denials): (Vec<Acl>, Vec<Acl>) =
        theirs.into_iter().partition(|acl| acl.permission == Permission::Allow);
    let request = AlterUserScramCredentialsRequest { deletions, upsertions: Vec::new() };
    alter(client, &request).await?;
    // The last administrator's ACLs are removed with the user.
    if !theirs.is_empty() && !is_last {
        let client = own.as_ref().map_or(client, |own| &own.anonymous);
        acl::delete(client, &theirs).await?;
    }
    let mut removed = Removed::new(client, theirs, is_last).await;
    removed.closed.extend(denials.iter().map(|acl| format!("Kept: {}.", acl::sentence(acl))));
    Ok(removed)
}
