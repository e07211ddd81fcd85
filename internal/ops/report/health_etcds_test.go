package report

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

func TestThousandsOfFullEtcdsTakeFewLines(t *testing.T) {
	s := &flotillav1.ClusterStatus{Level: 8}
	for id := range uint64(101) {
		fullest := &flotillav1.EtcdSize{Name: fmt.Sprint("e", id), Bytes: 900 + int64(id), MaxBytes: 1000, KeepRevisions: int64(id % 2)}
		size := &flotillav1.GroupSize{NearlyFullEtcds: 25, FullestEtcds: []*flotillav1.EtcdSize{fullest}}
		s.Groups = append(s.Groups, &flotillav1.GroupStatus{Id: 2 + id, Size: size})
	}
	s.Groups[100].Closure = new(flotillav1.Closure)
	concerns := Judge(s, time.Now()).ConcernsOfKind(concern.EtcdNearlyFull)
	wants := []string{"set e99` to raise --max-bytes or to lower", "set e98 --keep-revisions N", "e97", "e96", "e95", "nearly full: 2500"}
	if len(concerns) != len(wants) {
		t.Fatalf("got %v, want %d concerns", concerns, len(wants))
	}
	for i, c := range concerns {
		if c.Level != Warning || !strings.Contains(c.Text, wants[i]) {
			t.Errorf("got %+v, want a warning with %q", c, wants[i])
		}
	}
}
