//! Checks a record from the centre, opens its secrets, and enters it in the ledger.

use super::context::Context;
use super::ledger::{Asked, OrderLedger};
use crate::keys::{Keys, LIST_KEY};
use crate::order::{self, Change, Command, Order};
use crate::question::Question;
use crate::{Result, files, seal};
use base64ct::{Base64, Encoding};
use weir_client::OwnedRecord;
use weir_config::credentials;
use weir_mirror::fleet::record::SiteKey;
use weir_net::tls::request::{certifies, requested_key};

/// A new card reads all earlier orders. It ignores commands that have been expired for this long.
const FORGOTTEN_AFTER_MS: i64 = 30 * 86_400_000;

pub struct Intake<'a> {
    pub context: &'a Context<'a>,
    pub keys: &'a Keys,
    pub site_key: &'a SiteKey,
    pub is_new_card: bool,
}

impl Intake<'_> {
    /// An error is the reason to reject the record.
    pub fn take(&self, record: &OwnedRecord, ledger: &mut OrderLedger) -> Result<()> {
        if record.key.as_deref() == Some(LIST_KEY.as_bytes()) {
            if let Some(list) = self.keys.accept_list(record, ledger.key_list())? {
                let obeyed = self.keys.obeyed(Some(&list));
                ledger.replace_keys(list, &obeyed);
            }
            return Ok(());
        }
        match Order::accept(record, self.context.site, (self.keys, ledger.key_list())) {
            Ok(accepted) => accepted.map_or(Ok(()), |(it, signer)| self.enter(it, &signer, ledger)),
            // The history that a new card reads has the orders of keys that were revoked since.
            Err(_) if self.is_new_card && ledger.key_list().is_some() => Ok(()),
            Err(why) => Err(why),
        }
    }

    /// Takes an order whose signature has been verified.
    pub fn enter(&self, mut order: Order, signer: &[u8], ledger: &mut OrderLedger) -> Result<()> {
        let (serial, true_ms) = (order.serial, self.context.host.port().true_time().now_ms());
        if let Some(Command::Ask(question)) = order.command {
            return self.enter_question(question, (serial, order.expires_ms), ledger);
        }
        let forgotten_ms = order.expires_ms.saturating_add(FORGOTTEN_AFTER_MS);
        if order.command.is_some() && true_ms > Some(forgotten_ms) {
            log::info!("orders: ignoring order {serial}, which expired long ago");
            return Ok(());
        }
        if order.answer.as_ref().is_some_and(|it| it.card != self.site_key.public()) {
            return Ok(());
        }
        // These reach a site more than once.
        let may_repeat = !order.standing.is_empty() || order.answer.is_some();
        if may_repeat {
            ledger.remove_known_parts(&mut order);
        }
        let opened = self.open(&mut order, ledger);
        if order.change.is_empty() && order.command.is_none() && (may_repeat || self.is_new_card) {
            return Ok(());
        }
        if !order.standing.is_empty() && opened.is_ok() {
            self.enter_standing(order, ledger)?;
        } else {
            let refusal = opened.and_then(|()| self.permit(&order, ledger)).err();
            let is_inherited = self.is_new_card && order.answer.is_none();
            ledger.accept(order, refusal)?;
            if is_inherited {
                ledger.inherit(serial);
            }
        }
        ledger.note_signer(serial, signer);
        Ok(())
    }

    /// A refusal is the question's outcome, and no problem of the site.
    fn enter_question(
        &self,
        question: Question,
        (serial, expires_ms): (u64, i64),
        ledger: &mut OrderLedger,
    ) -> Result<()> {
        if self.context.host.port().true_time().now_ms() > Some(expires_ms) {
            return Ok(());
        }
        let permitted = question.permission().map_or(Ok(()), |it| self.context.policy.permit(it));
        let verdict = permitted.and_then(|()| question.check()).err().map(Err);
        ledger.questions.accept(Asked {
            serial,
            question,
            expires_ms,
            verdict,
            is_cancelled: false,
        })
    }

    /// Nobody has chosen this order for this site, so a part that does not suit it spares the
    /// others.
    fn enter_standing(&self, mut order: Order, ledger: &mut OrderLedger) -> Result<()> {
        let (whole, mut refusal) = (order.clone(), None);
        let mut is_refused = |change: Change| {
            let why = self.permit(&Order { change, ..Order::default() }, ledger).err();
            refusal = refusal.take().or(why.clone());
            why.is_some()
        };
        let Change { config, queries, release, files } = &mut order.change;
        release.take_if(|it| is_refused(Change { release: Some(it.clone()), ..Change::default() }));
        let layer = Change { config: config.clone(), files: files.clone(), ..Change::default() };
        // The other parts are for a release to judge.
        if release.is_none() && is_refused(layer) {
            (*config, *files) = Default::default();
        }
        queries.take_if(|it| is_refused(Change { queries: Some(it.clone()), ..Change::default() }));
        if order.change.is_empty() {
            return ledger.accept(whole, refusal);
        }
        ledger.accept(order, None)?;
        ledger.inherit(whole.serial);
        refusal.iter().for_each(|why| ledger.report_failure(whole.serial, why));
        Ok(())
    }

    /// Checks what can be checked before any part of an order is carried out.
    fn permit(&self, order: &Order, ledger: &OrderLedger) -> Result<()> {
        let (Order { serial, change, command, .. }, context) = (order, self.context);
        command.iter().try_for_each(|_| context.policy.permit("commands"))?;
        change.queries.iter().try_for_each(|_| context.policy.permit("queries"))?;
        if change.release.is_some() {
            // The other parts are for that release to judge.
            return context.policy.permit("release");
        }
        change.queries.as_deref().map(order::declarations).transpose()?;
        if !change.has_layer() {
            return Ok(());
        }
        // Files come first, so these settings will find those of the other orders in place.
        let mut files: files::Files =
            ledger.pending().values().flat_map(|it| it.files.clone()).collect();
        files.extend(change.files.clone());
        context
            .layers
            .check(&ledger.layer_with(*serial, &Change { files, ..change.clone() }))
            .map(drop)
    }

    /// Turns the files of an order into those of the ledger.
    fn open(&self, order: &mut Order, ledger: &mut OrderLedger) -> Result<()> {
        let mut opened = Vec::new();
        for (key, content) in &order.change.files {
            let content = Base64::decode_vec(content).or(Err("one of its files is malformed"))?;
            let place = (&*self.context.site.name, &**key, order.serial);
            match order.sealed.contains(key).then(|| seal::open(self.site_key, place, &content)) {
                None => opened.push((key.clone(), content)),
                Some(Some(secret)) => opened.push((key.clone(), secret)),
                Some(None) if self.is_new_card => {}
                Some(None) => {
                    return Err("its secrets are for another card: approve this one".into());
                }
            }
        }
        let mut all = Vec::new();
        for (key, content) in opened {
            // The order's own files come later, and so prevail.
            let is_answer = order.answer.is_some();
            let Some(companion) = self.companion((&key, &content), is_answer, ledger) else {
                continue;
            };
            all.splice(0..0, companion);
            all.push((key, content));
        }
        let encode = |(key, content): (String, Vec<u8>)| match content.is_empty() {
            true => Ok((key, String::new())),
            false => Ok((key, files::encode(&content)?)),
        };
        order.change.files = all.into_iter().map(encode).collect::<Result<_>>()?;
        Ok(())
    }

    /// Returns any other file that must change with this one, or `None` if it is of no use.
    fn companion(
        &self,
        (key, content): (&str, &[u8]),
        is_answer: bool,
        ledger: &mut OrderLedger,
    ) -> Option<Option<(String, Vec<u8>)>> {
        let (section, name) = key.rfind('.').map_or(("", key), |at| key.split_at(at + 1));
        let config = self.context.host.config();
        let route = config.mirrors.iter().find(|it| section == format!("mirror.{}.", it.name));
        let route = route.or(section.is_empty().then_some(self.context.route));
        let password = route.and_then(|it| it.sasl.as_ref()?.password());
        let uses_next = password.and_then(|it| it.uses_next());
        let with = |name: &str, content: Vec<u8>| Some((format!("{section}{name}"), content));
        Some(match name {
            // A wrong password must not pass its trial with the help of the next one.
            "password_file" if uses_next.is_some() => with("next_password_file", Vec::new())
                .filter(|it| credentials::permit(self.context.policy, false, &it.0).is_ok()),
            // The password that is in use stays.
            "next_password_file" if uses_next == Some(true) => {
                password.and_then(|it| with("password_file", it.read_quietly().ok()?.into()))
            }
            "certificate" if is_answer => {
                let renewal = ledger.renewal()?.clone();
                let public_key = requested_key(&renewal.request, &self.context.site.name)?;
                certifies(content, &public_key).then(|| ledger.set_renewal(None))?;
                with("key", renewal.key.into())
            }
            "certificate" if content.is_empty() => with("key", Vec::new()),
            "certificate" if String::from_utf8_lossy(content).contains("PRIVATE KEY") => {
                with("key", content.into())
            }
            _ => None,
        })
    }
}
