// Package snapshot imports and exports virtual etcds in the format of "etcdctl snapshot save": a bbolt database
// followed by its SHA-256.
//
// Both directions preserve the latest version of each key, the leases and the current revision, but no history, users
// or members. Sizes in this table are in bytes:
//
//	bucket  key                                        value
//	key     revision 8, '_', number 8, 't' if deleted  mvccpb.KeyValue
//	lease   ID 8                                       ID and time to live, as protobuf fields 1 and 2
//	meta    finishedCompactRev, scheduledCompactRev    revision 8, '_', number 8
package snapshot
