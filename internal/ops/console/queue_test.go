package console

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func growingQueue() *flotillav1.ListCopiesResponse {
	return &flotillav1.ListCopiesResponse{Shards: &flotillav1.CopyCounts{Running: 1, Waiting: 6, Forecast: 8}, Replicas: &flotillav1.CopyCounts{Running: 2}}
}

func TestTheProgressHasTheCountsOfTheQueue(t *testing.T) {
	reported := &flotillav1.CopyProgress{ShardsLeft: 13}
	s := &flotillav1.ClusterStatus{Progress: reported}
	alignProgress(s, growingQueue())
	if got, want := queueOf(growingQueue(), s).Text, "2 replicas and 15 shards: 3 running, 6 waiting, 8 forecast"; got != want {
		t.Errorf("the queue reads %q, want %q", got, want)
	}
	if got, want := report.ProgressOf(s).Text, "copying 2 replicas and 15 shards:"; !strings.HasPrefix(got, want) {
		t.Errorf("the progress reads %q, want %q", got, want)
	}
	if reported.ShardsLeft != 13 {
		t.Error("the progress of the controller was modified")
	}
}
