//! Former names of public types.

macro_rules! renamed {
    ($($old:ident = $new:ident, $note:literal;)+) => {$(
        #[doc = concat!("The former name of [`", stringify!($new), "`](crate::", stringify!($new), ").")]
        #[deprecated(since = "0.3.0", note = $note)]
        pub type $old = super::$new;
    )+};
}

renamed! {
    Written = PutResponse, "renamed to `PutResponse`";
    Replaced = PutWithResponse, "renamed to `PutWithResponse`";
    Got = GetResponse, "renamed to `GetResponse`";
    Deleted = DeleteResponse, "renamed to `DeleteResponse`";
    Removed = DeleteRangeResponse, "renamed to `DeleteRangeResponse`";
    Swapped = CompareAndSwapResponse, "renamed to `CompareAndSwapResponse`";
    Decided = TxnResponse, "renamed to `TxnResponse`";
    Listed = RangeResponse, "renamed to `RangeResponse`";
    Counted = CountResponse, "renamed to `CountResponse`";
    Granted = LeaseGrantResponse, "renamed to `LeaseGrantResponse`";
    Revoked = LeaseRevokeResponse, "renamed to `LeaseRevokeResponse`";
    KeptAlive = LeaseKeepAliveResponse, "renamed to `LeaseKeepAliveResponse`";
    Leased = LeaseTimeToLiveResponse, "renamed to `LeaseTimeToLiveResponse`";
    LeasesListed = LeaseListResponse, "renamed to `LeaseListResponse`";
}
