package store

import (
	"errors"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

const set = Set("s")

// TestTheFormatStays pins what programs of different releases share.
func TestTheFormatStays(t *testing.T) {
	order, wait := plan.Order{Number: 9, Partition: 5, To: "x"}, plan.Wait{Count: 1, From: 2, Until: 3}
	for want, got := range map[string]string{
		"s/{s}/table/head s/{s}/table/wishes s/{s}/table/worker/w": fmt.Sprint(set.HeadKey(), " ", set.WishesKey(), " ", set.entryKey("w")),
		"s/{s}/state/failures s/{s}/state/worker/w s/{s}/lease/w":  fmt.Sprint(set.historyKey(), " ", set.ReportKey("w"), " ", set.LeaseName("w")),
		"s/{s/5}/fence s/{s/5}/data/":                              fmt.Sprint(set.FenceKey(5), " ", set.DataPrefix(5)),

		`{"format":1,"partitions":256}`: string(Encode(head{Format: tableFormat, Head: plan.Head{Partitions: 256}})),
		`{"format":1,"partitions":2,"planned":true,"longestLoadMs":3,"lost":[4]}`: string(Encode(head{
			Format: tableFormat, Head: plan.Head{Partitions: 2, IsPlanned: true, LongestLoad: 3, Lost: []uint64{4}},
		})),
		`{"address":"host:80","lease":17,"rank":3,"leaving":true,"partitions":[0,5]}`: string(Encode(plan.Entry{
			Name: "w", Address: "host:80", Lease: 17, Rank: 3, Leaving: true, Partitions: []int{0, 5},
		})),
		`{"address":"","lease":0,"rank":0,"partitions":null,"aside":true,"orders":[{"number":9,"partition":5,"to":"x"}],"parked":[1],"health":"ready","blocked":true}`: string(Encode(plan.Entry{
			Aside: true, Orders: []plan.Order{order}, Parked: []int{1}, Health: plan.Ready, Blocked: true,
		})),
		`{"drained":["w"],"pins":{"5":{"worker":"x","number":9}}}`: string(Encode(plan.Wishes{
			Drained: []string{"w"}, Pins: map[int]plan.Pin{5: {Worker: "x", Number: 9}},
		})),
		`{"lease":1,"process":2,"weight":3,"maxPartitions":4,"draining":true,"window":5,"windowUntil":6,"loads":7,"longestLoadMs":8,` +
			`"loading":[1],"open":[2],"failed":[3],"errors":{"3":"e"},"lastFailure":"f","closed":[{"number":9,"partition":5,"to":"x"}],` +
			`"leaving":true,"working":[4],"deadLease":9}`: string(Encode(plan.Report{
			Lease: 1, Process: 2, Weight: 3, MaxPartitions: 4, Draining: true, Window: 5, WindowUntil: 6, Loads: 7, LongestLoad: 8,
			Loading: []int{1}, Open: []int{2}, Failed: []int{3}, Errors: map[int]string{3: "e"}, Closed: []plan.Order{order},
			LastFailure: "f", IsLeaving: true, Working: []int{4}, DeadLease: 9,
		})),
		`{"troubles":{"5":{"failedOn":[1],"deaths":2,"victims":[3],"parked":true,"triedBy":4,"forced":true,"next":{"count":1}}},` +
			`"rests":{"1":{"count":1,"from":2,"until":3,"loads":4}},"newcomers":{"count":2},"moved":[5],"brake":{"until":3},"lastPin":9}`: string(Encode(plan.History{
			Troubles: map[int]plan.Trouble{5: {
				FailedOn: []plan.ProcessID{1}, Deaths: 2, Victims: []plan.ProcessID{3}, IsParked: true, TriedBy: 4, IsForced: true, Next: plan.Wait{Count: 1},
			}},
			Rests: map[plan.ProcessID]plan.Rest{1: {Wait: wait, Loads: 4}}, Newcomers: plan.Wait{Count: 2}, Moved: []int{5},
			Brake: plan.Wait{Until: 3}, LastPin: 9,
		})),
	} {
		if got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestForeignKeysAreRefused(t *testing.T) {
	const goodHead = `{"format":1,"partitions":4}`
	for _, values := range [][2]string{
		{`junk`, `{"lease":1}`},
		{`{"format":2,"partitions":4}`, `{"lease":1}`},
		{`{"format":1,"partitions":-1}`, `{"lease":1}`},
		{`{"format":1,"partitions":1000000000}`, `{"lease":1}`},
		{goodHead, `junk`},
		{goodHead, ``},
		{goodHead, `{}`},
		{goodHead, `{"lease":1,"partitions":[4]}`},
		{goodHead, `{"lease":1,"partitions":[-1]}`},
		{goodHead, `{"lease":1,"partitions":[2,2]}`},
	} {
		items := []client.Item{{Key: set.HeadKey(), Value: []byte(values[0])}, {Key: set.entryKey("w"), Value: []byte(values[1])}}
		if _, err := (&Decoder{Set: set}).Table(items); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("%v: got %v, want ErrInvalid", values, err)
		}
	}
}

func TestOtherKeysThatCannotBeDecodedCountAsEmpty(t *testing.T) {
	d := &Decoder{Set: set}
	table, err := d.Table([]client.Item{{Key: set.WishesKey(), Value: []byte(`{"drained":["w"],"pins":7}`)}})
	if err != nil || table.WishesErr == nil || table.Wishes.Drained != nil {
		t.Errorf("got %+v and the error %v", table, err)
	}
	state := d.State([]client.Item{
		{Key: set.historyKey(), Value: []byte(`{"lastPin":1,"moved":7}`), Version: 3},
		{Key: set.ReportKey("w"), Value: []byte(`{"lease":1,"open":7}`)},
	})
	if state.History.LastPin != 0 || state.HistoryVersion != 3 || state.Reports["w"].Lease != 0 {
		t.Errorf("got %+v", state)
	}
}
