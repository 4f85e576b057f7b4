//! Authorizes the catalog changes that callers request.
//!
//! The permission of a call is checked before its handler runs. What the resulting change requires
//! in addition is checked here, so it is the same for every call that leads to that change.

use super::AccessControl;
use super::{AuthResource, Caller};
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_catalog::change::Outcome;
use danube_catalog::change::{Change, Command};
use danube_catalog::security::{Creator, OwnedTarget, Requirement};
use danube_core::{Fault, FaultKind};
use danube_keys::TokenClaims;

impl Caller {
    /// Checks the [requirements](Catalog::requirements) of `change`.
    ///
    /// # Errors
    /// `Denied`, naming the first that the caller does not meet.
    pub fn authorize_change(
        &self,
        control: &AccessControl,
        view: &Catalog,
        change: &Change,
    ) -> Result<(), Fault> {
        let Some(claims) = self.token() else { return Ok(()) };
        view.requirements(change).into_iter().try_for_each(|required| match required {
            Requirement::Subject(subject) => {
                control.authorize_subject(view, Some(claims), &subject)
            }
            Requirement::Permission(permission, target) => {
                let resource = match target {
                    OwnedTarget::Cluster => AuthResource::Cluster,
                    OwnedTarget::Namespace(name) => AuthResource::Namespace(name),
                    OwnedTarget::Topic(name) => AuthResource::Topic(name),
                };
                control.authorize(view, claims, permission, &resource)
            }
        })
    }

    /// Authorizes `change` and builds its command, which records the scope of the caller's rights
    /// and the creator of new schedules and webhooks.
    ///
    /// # Errors
    /// As [`Caller::authorize_change`] and [`Catalog::check_ceilings`].
    pub(crate) fn command(
        &self,
        control: &AccessControl,
        change: Change,
    ) -> Result<Command, Fault> {
        self.command_for(control, &control.catalog.view(), change)
    }

    fn command_for(
        &self,
        control: &AccessControl,
        view: &Catalog,
        mut change: Change,
    ) -> Result<Command, Fault> {
        self.authorize_change(control, view, &change)?;
        // A revocation covers the tokens that are dated up to its time.
        let is_revocation = matches!(change, Change::RevokeSubject(_));
        let at = if is_revocation { Clock::credential_time() } else { Clock::wall() };
        let Some(claims) = self.token() else {
            return Ok(Command::new(change, at));
        };
        let authority = if control.is_super_admin(claims) {
            Default::default()
        } else {
            view.authority(&claims.principal, &change)
        };
        view.check_ceilings(&change, authority, control.catalog.defaults())?;
        change.set_creator(&Creator {
            principal: claims.principal.clone(),
            subject: claims.subject.clone(),
            issued_at: claims.issued_at,
        });
        Ok(Command::new(change, at).with_authority(authority))
    }
}

impl AccessControl {
    /// Authorizes `change` for `caller`, commits it with the caller's name in the catalog's
    /// history, and waits until this broker has applied it.
    ///
    /// # Errors
    /// `Denied`, or the catalog's refusal.
    pub async fn commit_and_wait_as(
        &self,
        change: impl Into<Change>,
        caller: &Caller,
    ) -> Result<Outcome, Fault> {
        let command = caller.command(self, change.into())?.by(caller.attribution(""));
        self.catalog.commit_command_and_wait(command).await
    }

    /// Like [`commit_and_wait_as`](Self::commit_and_wait_as), for a change that records its author
    /// itself and therefore gets no separate history entry.
    ///
    /// # Errors
    /// `Denied`, or the catalog's refusal.
    pub async fn commit_and_wait_for(
        &self,
        change: impl Into<Change>,
        caller: &Caller,
    ) -> Result<Outcome, Fault> {
        self.catalog.commit_command_and_wait(caller.command(self, change.into())?).await
    }

    /// Authorizes `change` for `caller`, and returns the command that makes it.
    ///
    /// # Errors
    /// `Denied`.
    pub fn command_of(&self, change: impl Into<Change>, caller: &Caller) -> Result<Command, Fault> {
        caller.command(self, change.into())
    }

    /// Applies `changes` in order to a copy of `view`, with the checks of
    /// [`commit_and_wait_as`](Self::commit_and_wait_as). Commits nothing.
    ///
    /// # Errors
    /// The first refusal.
    pub fn check_changes(
        &self,
        view: &Catalog,
        changes: Vec<Change>,
        caller: &Caller,
    ) -> Result<(), Fault> {
        let mut trial = view.clone();
        for change in changes {
            let command = caller.command_for(self, &trial, change)?;
            trial.check_level(&command)?;
            trial.admit(&command.change)?;
            trial.apply(&command)?;
        }
        Ok(())
    }

    /// Checks that the caller [may use](Catalog::may_use_subject) the schema subject. Call it
    /// before the subject is looked up: the refusal is the same whether or not the subject exists.
    ///
    /// # Errors
    /// `Denied`.
    pub fn authorize_subject(
        &self,
        view: &Catalog,
        claims: Option<&TokenClaims>,
        subject: &str,
    ) -> Result<(), Fault> {
        let Some(claims) = claims.filter(|claims| !self.is_super_admin(claims)) else {
            return Ok(());
        };
        if view.may_use_subject(&claims.principal, subject) {
            return Ok(());
        }
        Err(Fault::new(
            FaultKind::Denied,
            format!(
                "`{}` may not use schema subject `{}`, because none of its topics has it; an \
                 administrator of the cluster can attach it with `danube ctl topics \
                 configure-schema`",
                claims.principal,
                subject.escape_debug()
            ),
        ))
    }
}
