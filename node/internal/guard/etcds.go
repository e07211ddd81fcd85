package guard

import (
	"slices"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// withoutHiddenEtcds returns a response that names only the nearly full virtual etcds that a user may read. It still
// counts the others.
func withoutHiddenEtcds(u *access.User, response any) any {
	report, ok := response.(interface {
		proto.Message
		GetGroups() []*flotillav1.GroupStatus
	})
	isHidden := func(e *flotillav1.EtcdSize) bool { return !mayReadEtcd(u, e.Name) }
	hasHidden := func(g *flotillav1.GroupStatus) bool { return slices.ContainsFunc(g.Size.GetFullestEtcds(), isHidden) }
	if !ok || !slices.ContainsFunc(report.GetGroups(), hasHidden) {
		return response
	}
	report = proto.CloneOf(report)
	for _, g := range report.GetGroups() {
		if g.Size != nil {
			g.Size.FullestEtcds = slices.DeleteFunc(g.Size.FullestEtcds, isHidden)
		}
	}
	return report
}

func mayReadEtcd(u *access.User, name string) bool {
	return u.May(catalog.Read, 0, []byte(keyname.EtcdPrefix+name+"}"))
}
