//! Serves the flash log, the settings and the generated keys to `weir backup`. The log holds
//! everything else, including password hashes.

use crate::driver::Handle;
use crate::http::dispatch::Call;
use crate::http::response::{Reply, Response, error, json};
use crate::storage::backup::Manifest;
use crate::storage::backup::keys::{Keys, fingerprint};
use crate::storage::backup::settings::Export;
use crate::storage::{length, read_up_to};
use crate::tls;
use log::info;
use weir_admin::text::moment::Moment;
use weir_log::inspect::bytes_of;
use weir_net::runtime::unblock;

/// The largest chunk of a backup. Each chunk is held in memory until it has been sent.
pub const CHUNK_BYTES: u32 = 1 << 20;

/// Lists the slots that are in use.
pub async fn manifest(call: Call) -> Reply {
    let parts = &call.state().parts;
    let (now, medium_bytes) = (Moment::now().0, length(&parts.log).unwrap_or(u64::MAX));
    let manifest = move |node: &Handle| {
        node.inspect(|node| Manifest::of(node, env!("WEIR_VERSION"), now, medium_bytes))
    };
    let config = parts.running.config();
    let ca = unblock(move || tls::own_ca(&config).and_then(|ca| fingerprint(&ca))).await;
    let acknowledged = parts.observer.losses().export();
    Ok(json(&Manifest {
        ca: Some(ca.unwrap_or_default()),
        acknowledged,
        ..parts.node.query(manifest).await
    }))
}

/// Returns the settings without their secrets.
pub async fn settings(call: Call) -> Reply {
    let sources = call.state().parts.running.sources();
    let settings = unblock(move || sources.save()).await.map_err(|why| error(500, &why))?;
    Ok(json(&Export { settings, secrets: None }))
}

/// Returns the settings and their secrets, which the client encrypts like the keys.
pub async fn secrets(call: Call) -> Reply {
    let recipient = recipient(&call)?;
    let sources = call.state().parts.running.sources();
    let export = unblock(move || {
        let mut settings = sources.save()?;
        Ok(Export { secrets: Some(sources.save_secrets(&mut settings)?), settings })
    });
    let export = export.await.map_err(|why: String| error(500, &why))?;
    info!("sent the secrets of the settings to {recipient} for a backup");
    Ok(json(&export))
}

/// Returns the generated keys. The client encrypts them, so the passphrase never leaves it.
pub async fn keys(call: Call) -> Reply {
    let recipient = recipient(&call)?;
    let data = call.state().parts.running.config().node.data.clone();
    let keys = unblock(move || Keys::read(&data)).await.map_err(|why| error(500, &why))?;
    info!("tls: sent the generated keys to {recipient} for a backup");
    Ok(json(&keys))
}

/// The certificate of the generated CA, which devices need. It is no secret.
pub async fn ca(call: Call) -> Reply {
    let config = call.state().parts.running.config();
    let pem = unblock(move || std::fs::read(tls::own_ca(&config)?).ok()).await;
    let pem = pem.ok_or_else(|| error(404, "this gateway does not use a CA of its own"))?;
    Ok(Response::new(200, "application/x-pem-file", pem))
}

/// Describes the client, if it may receive secrets.
fn recipient(call: &Call) -> Result<String, Response> {
    if !call.access.is_private {
        let message = "keys are sent only over TLS, or to the gateway itself: use https:// and \
                       the port of http.listen_tls";
        return Err(error(403, message));
    }
    // Until a site has an administrator, every client has that role.
    let (client_info, user) = (call.connection.client_info(), call.access.user());
    if user.is_none() && !client_info.is_local(&call.head) {
        let message = "keys are sent to another machine only after a login: create an \
                       administrator with `weir user add NAME`, and log in with --user";
        return Err(error(403, message));
    }
    Ok(format!("{} at {}", user.unwrap_or("an anonymous client"), client_info.ends.client.ip()))
}

/// Returns `bytes` bytes from position `at` of a slot, if it still holds the segment `seg_seq`.
pub async fn chunk(call: Call) -> Reply {
    let parts = &call.state().parts;
    let number = |name| call.parameters.get(name).and_then(|text: &str| text.parse::<u64>().ok());
    let (Ok(slot), Some(seg_seq), Some(at), Some(bytes)) =
        (call.name.parse::<u32>(), number("seg_seq"), number("at"), number("bytes"))
    else {
        return Err(error(400, "request a piece as SLOT?seg_seq=N&at=N&bytes=N"));
    };
    let slot_bytes = parts.node.query(|node| node.inspect(|it| it.log().stats().slot_bytes)).await;
    if bytes > CHUNK_BYTES.into() || at.checked_add(bytes).is_none_or(|end| end > slot_bytes) {
        return Err(error(400, "the piece is larger than 1 MiB or lies outside the slot"));
    }
    let check_slot = async || {
        let inspect =
            move |node: &Handle| node.inspect(|node| node.log().has_slot_use(slot, seg_seq));
        let is_unchanged = parts.node.query(inspect).await;
        if is_unchanged { Ok(()) } else { Err(error(409, "the slot has been reused")) }
    };
    check_slot().await?;
    let (log, position) = (parts.log.clone(), bytes_of(slot_bytes as u32, slot) + at);
    let read = unblock(move || {
        let mut chunk = vec![0; bytes as usize];
        read_up_to(&log, &mut chunk, position).map(|_| chunk)
    });
    let read = read.await;
    // A slot is reassigned before it is overwritten, so this detects a write during the read.
    check_slot().await?;
    let chunk = read.map_err(|cause| error(500, &format!("cannot read the flash log: {cause}")))?;
    Ok(Response::new(200, "application/octet-stream", chunk))
}
