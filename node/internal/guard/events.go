package guard

import (
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/clears"
)

// withoutHiddenEvents returns a response whose events name only what a user may see who cannot read all keys. The rules
// of users contain patterns of keys, so they need the right to list users.
func withoutHiddenEvents(u *access.User, response any) any {
	list, ok := response.(*flotillav1.ListEventsResponse)
	if !ok {
		return response
	}
	list = proto.CloneOf(list)
	listsUsers := u.Permit(access.CallOf(string(needUsers))) == nil
	for _, e := range list.Events {
		if r := e.Cleared; r != nil && !maySee(u, r) {
			e.Cleared = &flotillav1.ClearedRange{Kind: r.Kind, Database: r.Database, Hidden: true}
		}
		if storedtext.HasRules(e.Kind) && !listsUsers {
			e.Reason = storedtext.HiddenRules
		}
	}
	return list
}

// maySee reports whether a user may read the keys that the names in a range belong to.
func maySee(u *access.User, r *flotillav1.ClearedRange) bool {
	switch clears.Kind(r.Kind) {
	case clears.Etcd, clears.EtcdKeys:
		return mayReadEtcd(u, string(r.Etcd))
	case clears.Keys:
		return u.ReadsPrefix(int(r.Database), r.Prefix)
	}
	return len(r.Etcd)+len(r.Prefix)+len(r.Start)+len(r.End) == 0
}
