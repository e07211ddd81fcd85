package shardctrler

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	aDay  = 24 * time.Hour
	aWeek = 7 * aDay
)

func TestTheOldestCheckCounts(t *testing.T) {
	const now = 1 << 40
	m := &shardmap.Map{VerifyEvery: aDay, Groups: []shardmap.Group{{ID: 1, Members: []shardmap.Member{{Node: 1}}}}}
	for age, overdue := range map[time.Duration]bool{2 * aDay: false, 4 * aDay: true} {
		s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{{Id: 1, LeaderNode: 1}}}
		leader := &flotillav1.NodeReport{Checks: &flotillav1.NodeChecks{FilesAgeMs: proto.Int64(age.Milliseconds())},
			RecordedChecks: &flotillav1.RecordedChecks{Summary: new(flotillav1.Verification), ComparedMs: now, SinceMs: 1, NowMs: now}}
		addVerification(s, m, []nodeResponse{{node: 1, report: leader}, {node: 2}})
		if v := s.Verification; v.VerifiedMs != now-age.Milliseconds() || strings.Contains(fmt.Sprint(s.Warnings), "files of node 1") != overdue {
			t.Errorf("with files that were read %v ago, the status is %v; want that time, and a warning only if it is overdue", age, s)
		}
	}
}

func TestParseVerifyEvery(t *testing.T) {
	const refused = -1
	for value, want := range map[string]time.Duration{"7d": aWeek, "1d12h": 36 * time.Hour, "0.5d": 12 * time.Hour, " 1m ": time.Minute, "OFF": 0,
		"": refused, "0": refused, "0d": refused, "7": refused, "-1d": refused, "d": refused, "1d1": refused, "1us": refused, "9999999999d": refused} {
		got, err := parseSetting(&flotillav1.SetSettingRequest{Name: "verify-every", Value: value})
		hasWrongValue := err == nil && got.Number != uint64(want.Milliseconds())
		if (err != nil) != (want == refused) || hasWrongValue {
			t.Errorf("parsing %q returned the wrong result: %d ms, %v", value, got.Number, err)
		}
	}
}
