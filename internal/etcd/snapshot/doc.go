// Package snapshot converts between a virtual etcd and the file of etcdctl snapshot save, which is a bbolt database followed by its SHA-256.
//
// Both directions carry the latest version of each key, the leases and the current revision. They carry no history, users or members.
//
//	bucket  key                                        value
//	key     revision 8, '_', number 8, 't' if deleted  mvccpb.KeyValue
//	lease   ID 8                                       ID and time to live, as protobuf fields 1 and 2
//	meta    finishedCompactRev, scheduledCompactRev    revision 8, '_', number 8
package snapshot
