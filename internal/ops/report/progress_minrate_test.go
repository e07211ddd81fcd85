package report

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestSlowedCopiesNameTheSettingThatHurriesThem(t *testing.T) {
	p := ProgressOf(&flotillav1.ClusterStatus{Progress: &flotillav1.CopyProgress{ShardsLeft: 1, SlowedNodes: []uint64{1, 2}}})
	if want := "slowed for clients on 2 nodes (see the setting copy-min-rate)"; p == nil || !strings.HasSuffix(p.Text, want) {
		t.Errorf("the progress is %+v, want a text that ends with %q", p, want)
	}
}
