//! Sets up the user root for an operator who owns the member, and so needs no login.

use tokio::time::sleep;

use super::AuthService;
use crate::{
    base::{error::ApiError, proto::etcdserverpb as pb},
    cluster::node::{Caller, WorkKind},
    store::auth::ROOT,
};

impl AuthService {
    /// Returns when authentication is enabled. Changes nothing if it already is.
    pub(crate) async fn require_authentication(&self, password: &str) {
        while !self.core.has_authentication() {
            // Apply refuses these anonymous commands if another member has been faster.
            if let Err(error) = self.enable_with(password).await
                && !self.core.has_authentication()
            {
                tracing::warn!(%error, "failed to enable authentication, serving no client until that succeeds");
                sleep(self.core.settings.election_timeout).await;
            }
        }
    }

    async fn enable_with(&self, password: &str) -> Result<(), ApiError> {
        let caller = &Caller::default();
        self.core.confirm(WorkKind::ChangeUsers).await?;
        let user = pb::AuthUserAddRequest { name: ROOT.into(), password: password.into(), ..Default::default() };
        if self.user_add(caller, user).await.is_err() {
            self.change_root_password(caller, password).await?;
        }
        self.user_grant_role(caller, pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() }).await?;
        self.enable(caller, pb::AuthEnableRequest {}).await.map(drop)
    }

    /// Sets the password of root. An equal password stays, because a change would end the sessions of root.
    pub(in crate::service) async fn reset_root_password(&self, password: &str) -> Result<(), ApiError> {
        let login = pb::AuthenticateRequest { name: ROOT.into(), password: password.into() };
        match self.authenticate(&Caller::default(), login).await {
            Err(ApiError::AuthFailed) => self.change_root_password(&Caller::root(), password).await,
            Err(ApiError::AuthNotEnabled) => self.enable_with(password).await,
            outcome => outcome.map(drop),
        }
    }

    async fn change_root_password(&self, caller: &Caller, password: &str) -> Result<(), ApiError> {
        let request =
            pb::AuthUserChangePasswordRequest { name: ROOT.into(), password: password.into(), ..Default::default() };
        self.user_change_password(caller, request).await.map(drop)
    }
}
