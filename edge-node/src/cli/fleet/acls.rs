//! `weir fleet acls`: prints or creates the ACLs of sites and operators.

use super::centre::{complete, load};
use crate::cli::acls::command as kafka_acls;
use crate::cli::args::fleet::{AclsArgs, Centre};
use crate::cli::output::{plain_lines, print_either, print_notice_folded};
use crate::cli::{Failure, Outcome};
use serde::Serialize;
use weir_admin::fleet::acls::{self, Grant, Role};
use weir_admin::text::counted;
use weir_mirror::Route;

/// Warnings often repeat for each site.
const WARNINGS_MAX: usize = 3;

pub fn command(centre: &Centre, args: &AclsArgs) -> Outcome {
    #[derive(Serialize)]
    struct Output<'a> {
        applied: bool,
        grants: &'a [Grant],
    }
    let names = args.names.read()?;
    if names.is_empty() && !args.reader.is_empty() {
        return Err(Failure::Usage("name the sites that --reader may read".into()));
    }
    let (mut grants, route) = for_sites(centre, args, &names)?;
    for (users, role) in [(&args.viewer, Role::Viewer), (&args.operator, Role::Operator)] {
        grants.extend(users.iter().map(|user| acls::for_user(user, role)));
    }
    grants.extend(args.reader.iter().map(|user| acls::for_reader(user, &names)));
    grants.extend(args.enrol.iter().map(|user| acls::for_enrolment(user)));
    if grants.is_empty() {
        return Err(Failure::Usage("name the sites, or give --viewer or --operator".into()));
    }
    let login = centre.login.as_deref().map(crate::config::load_login).transpose();
    let route = match (login.map_err(Failure::Usage)?, route) {
        (Some(login), Some(route)) if login.bootstrap.is_empty() => {
            Some(Route { bootstrap: route.bootstrap, ..login })
        }
        (Some(login), _) => Some(login),
        (None, _) if centre.bootstrap.is_some() || centre.gateway.is_some() => None,
        (None, route) => route.map(without_identity),
    };
    let brokers = centre.bootstrap.as_deref().and_then(|all| all.split(',').next());
    let broker = brokers.or(route.as_ref().and_then(|it| Some(&**it.bootstrap.first()?)));
    let text = if args.apply {
        let client = centre.client_like(route.clone())?;
        let count = complete(&client, acls::apply(&client, &grants))?;
        for user in &args.enrol {
            if let Err(failure) = complete(&client, acls::limit_enrolment(&client, user)) {
                print_notice_folded(&format!(
                    "warning: {user} has no quota: {}\n",
                    failure.message()
                ));
            }
        }
        format!("created {}\n", counted(count, "ACL"))
    } else {
        script(&grants, broker.unwrap_or("BROKER:9092"))
    };
    print_either(centre.json, &Output { applied: args.apply, grants: &grants }, &text)
}

/// Also returns the mirror that leads to the centre.
fn for_sites(
    centre: &Centre,
    args: &AclsArgs,
    names: &[String],
) -> Result<(Vec<Grant>, Option<Route>), Failure> {
    let Some(path) = &centre.gateway_config else {
        if names.is_empty() || !args.reader.is_empty() {
            return Ok((Vec::new(), None));
        }
        let why = "a site's ACLs depend on its mirrors: give the sites' weir.toml with --config";
        return Err(Failure::Usage(why.into()));
    };
    let first = load(path, Some(names.first().map_or("site", String::as_str)))?;
    let (mut grants, mut warnings) = (Vec::<Grant>::new(), Vec::new());
    for name in names {
        let config = load(path, Some(name))?;
        let (fleet, route) = (config.fleet.as_ref(), centre.route(&config)?);
        let site = acls::for_site(&config.mirrors, fleet, route, args.principal.as_deref());
        grants.extend(site.grants);
        for warning in site.warnings {
            if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }
    if let [one, others @ ..] = &grants[..]
        && others.iter().any(|other| other.principal == one.principal)
    {
        warnings.push(format!(
            "all sites log in as {}, so each can write in the name of another. Give each its own \
             user, as in username = \"{{site}}\"",
            one.principal
        ));
    }
    warnings.iter().for_each(|warning| print_notice_folded(&format!("warning: {warning}\n")));
    Ok((grants, Some(centre.route(&first)?.clone())))
}

/// Keeps the way to the centre, and drops the site's credentials.
fn without_identity(mut route: Route) -> Route {
    if let Some(tls) = &mut route.tls {
        (tls.certificate, tls.key) = (None, None);
    }
    route.sasl = None;
    route
}

/// A shell script of `kafka-acls` commands.
fn script(grants: &[Grant], broker: &str) -> String {
    let mut text = String::new();
    for Grant { site, principal, rights } in grants {
        for right in rights {
            text += &format!("# {}: {}\n", site.as_deref().unwrap_or("operator"), right.why);
            text += &kafka_acls(right, principal, broker);
        }
    }
    if grants.iter().all(|grant| grant.site.is_some()) {
        text += "# For the ACLs of your own login, add --operator USER or --viewer USER.\n";
    }
    plain_lines(&text)
}
