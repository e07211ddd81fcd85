package report

import (
	"cmp"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// namedEtcdsMax limits the virtual etcds that get a warning of their own. A cluster can have thousands.
const namedEtcdsMax = 5

// checkEtcds warns of the virtual etcds that are nearly full. Even a full one is no problem, because it must not delay a
// rolling restart.
func (j *judge) checkEtcds() {
	var fullest []*flotillav1.EtcdSize
	count := 0
	for _, g := range j.status.GetGroups() {
		// The etcds of a closed group, such as a standby's, can neither grow by themselves nor be changed.
		if g.Closure == nil {
			fullest = append(fullest, g.Size.GetFullestEtcds()...)
			count += int(g.Size.GetNearlyFullEtcds())
		}
	}
	slices.SortFunc(fullest, func(a, b *flotillav1.EtcdSize) int {
		return cmp.Or(cmp.Compare(percentFull(b), percentFull(a)), cmp.Compare(a.Name, b.Name))
	})
	fullest = fullest[:min(len(fullest), namedEtcdsMax)]
	for _, e := range fullest {
		j.add(Warning, concern.EtcdNearlyFull, "the virtual etcd %s has %s of %s, and refuses puts when it is full: %s",
			e.Name, bytesize.Text(e.Bytes), bytesize.Text(e.MaxBytes), etcdRemedy(e)).Command = "flotilla etcd list " + e.Name
	}
	// The status lacks the names of etcds that its reader may not read.
	if count > len(fullest) {
		j.add(Warning, concern.EtcdNearlyFull, "virtual etcds that are nearly full: %d", count).Command = "flotilla etcd list"
	}
}

func percentFull(e *flotillav1.EtcdSize) float64 {
	return 100 * float64(e.Bytes) / float64(max(e.MaxBytes, 1))
}

func etcdRemedy(e *flotillav1.EtcdSize) string {
	if e.KeepRevisions > 0 {
		return fmt.Sprintf("use `flotilla etcd set %s` to raise --max-bytes or to lower --keep-revisions from %d, or delete keys and compact it", e.Name, e.KeepRevisions)
	}
	return fmt.Sprintf("compact it with `flotilla etcd set %s --keep-revisions N`, or raise --max-bytes", e.Name)
}
