package pubsub

import (
	"cmp"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/raft"
)

// journey is a message in a batch of its own. Its times are true milliseconds.
type journey struct {
	sender                   raft.NodeID
	published, sent, arrived int64
	// progress is when the sender's timeout began, if that was before the message was sent.
	progress              int64
	fromLeader, abandoned bool
	fromFormerLeader      bool
	channel               string
	dropped               bool
}

func TestALateMessageIsDroppedOnlyIfItWasOvertaken(t *testing.T) {
	newer := journey{sender: 2, published: 1002, sent: 1002, arrived: 1003, fromLeader: true}
	newerPlain := journey{sender: 2, published: 1002, sent: 1002, arrived: 1003}
	for name, journeys := range map[string][]journey{
		"it waited in the queue": {
			newer, {sender: 1, published: 1000, sent: 1100, arrived: 1101, abandoned: true, dropped: true}},
		"it waited in the network": {
			newer, {sender: 1, published: 500, sent: 500, arrived: 1100, dropped: true}},
		"it was sent just before the stall ended": {
			newer, {sender: 1, published: 500, sent: 500, arrived: 1010, channel: "other"},
			{sender: 1, published: 999, sent: 999, progress: 500, arrived: 1010, dropped: true}},
		"the stream was idle for an hour": {
			{sender: 1, sent: 3_599_998, arrived: 3_599_999, channel: "the round trip"},
			{sender: 2, published: 3_600_600, sent: 3_600_600, arrived: 3_600_601, fromLeader: true},
			{sender: 1, published: 3_600_000, sent: 3_600_000, arrived: 3_600_700, dropped: true}},
		"the responses had stalled before": {
			{sender: 1, published: 500, sent: 500, arrived: 501, channel: "other"},
			newer, {sender: 1, published: 800, sent: 800, progress: 500, arrived: 1050, dropped: true}},
		"two stalls follow each other": {
			{sender: 1, published: 1, sent: 1, arrived: 550, channel: "other"},
			{sender: 2, published: 1102, sent: 1102, arrived: 1103, fromLeader: true},
			{sender: 1, published: 600, sent: 600, arrived: 1150, dropped: true}},
		"the receiver has paused for a minute": {
			{sender: 2, published: 1002, sent: 1002, arrived: 61_000, fromLeader: true},
			{sender: 1, published: 500, sent: 500, arrived: 61_001, dropped: true}},
		"the clocks have drifted apart while the stream was idle": {
			{sender: 1, sent: 3_595_000, arrived: 3_600_000, channel: "the round trip"},
			{sender: 2, published: 3_600_300, sent: 3_600_300, arrived: 3_600_301, fromLeader: true},
			{sender: 1, published: 3_595_299, sent: 3_595_299, arrived: 3_600_302}},
		"only the late one is from a leader": {
			newerPlain, {sender: 1, published: 500, sent: 500, arrived: 1100, fromLeader: true, dropped: true}},
		"an older message does not hide the newest": {
			newer, {sender: 1, published: 900, sent: 900, arrived: 1004, fromLeader: true},
			{sender: 1, published: 901, sent: 1400, arrived: 1401, abandoned: true, dropped: true}},
		"a former leader has learned of the commit late": {
			newerPlain, {sender: 1, published: 500, sent: 1100, arrived: 1101, fromFormerLeader: true, dropped: true}},
		"the newer one came through the former leader's node": {
			{sender: 1, published: 1002, sent: 1002, arrived: 1003},
			{sender: 1, published: 500, sent: 1100, arrived: 1101, fromFormerLeader: true, dropped: true}},
		"nothing has overtaken the messages of a former leader": {
			{sender: 2, published: 400, sent: 400, arrived: 401},
			{sender: 1, published: 501, sent: 1100, arrived: 1101, fromFormerLeader: true},
			{sender: 1, published: 500, sent: 1100, arrived: 1101, fromFormerLeader: true}},
		"a late message does not hide the one that has overtaken": {
			newerPlain, {sender: 1, published: 1050, sent: 2000, arrived: 2001, fromFormerLeader: true},
			{sender: 1, published: 500, sent: 2000, arrived: 2001, fromFormerLeader: true, dropped: true}},
		"two former leaders follow each other": {
			{sender: 2, published: 1002, sent: 2000, arrived: 2001, fromFormerLeader: true},
			{sender: 1, published: 500, sent: 2100, arrived: 2101, fromFormerLeader: true, dropped: true}},
		"neither is from a leader":       {newerPlain, {sender: 1, published: 500, sent: 500, arrived: 1100}},
		"the channels differ":            {newer, {sender: 1, published: 500, sent: 500, arrived: 1100, channel: "other"}},
		"the late one is the newer":      {newer, {sender: 1, published: 1004, sent: 1004, arrived: 1900}},
		"its client still waits":         {newer, {sender: 1, published: 600, sent: 600, arrived: 1099}},
		"its client waited in the queue": {newer, {sender: 1, published: 100, sent: 1100, arrived: 1101}},
		"the delay has grown step by step": {
			{sender: 1, published: 100, sent: 100, arrived: 400}, {sender: 1, published: 101, sent: 101, arrived: 600},
			{sender: 1, published: 101, sent: 101, arrived: 800},
			newer, {sender: 1, published: 102, sent: 102, arrived: 1004}},
		"the stall is over": {
			{sender: 1, published: 1, sent: 1, arrived: 990}, newer, {sender: 1, published: 1000, sent: 1000, arrived: 1004}},
	} {
		for _, skew := range []time.Duration{0, time.Hour, -time.Hour} {
			want := make([]bool, len(journeys))
			for i, j := range journeys {
				want[i] = j.dropped
			}
			if got := dropsOf(journeys, skew); !slices.Equal(got, want) {
				t.Errorf("%s, with the clock of node 1 off by %v: dropped %v, want %v", name, skew, got, want)
			}
		}
	}
}

// dropsOf reports which messages a receiver drops. Each stream was opened at the time 0, and took a millisecond.
func dropsOf(journeys []journey, skew time.Duration) (dropped []bool) {
	clock := func(node raft.NodeID, milliseconds int64) int64 {
		now := 2*time.Hour + time.Duration(milliseconds)*time.Millisecond
		if node == 1 {
			now += skew
		}
		return int64(now)
	}
	streams := map[raft.NodeID]*transit{1: {sender: 1}, 2: {sender: 2}}
	for node, stream := range streams {
		stream.observe(&flotillav1.PublishBatch{SentAt: clock(node, 0)}, clock(0, 1))
	}
	var order channelOrder
	for _, j := range journeys {
		m := &flotillav1.Publication{Channel: []byte(j.channel), PublishedAt: clock(j.sender, j.published)}
		m.FromLeader = j.fromLeader || j.fromFormerLeader
		m.FromFormerLeader = j.fromFormerLeader
		batch := &flotillav1.PublishBatch{Messages: []*flotillav1.Publication{m}, SentAt: clock(j.sender, j.sent)}
		batch.AwaitedUntil = clock(j.sender, cmp.Or(j.progress, j.sent)) + int64(responseTimeout)
		if j.abandoned {
			batch.Abandoned = 1
		}
		stream := streams[j.sender]
		stream.observe(batch, clock(0, j.arrived))
		a := stream.arrival(batch, 0)
		isDropped := order.isOvertaken(m, a)
		if !isDropped {
			order.record(m, a)
		}
		dropped = append(dropped, isDropped)
	}
	return dropped
}

func TestAMessageAfterALongPauseWaitsForARoundTrip(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		w.nodes[1].Subscribe(Channels, "c", new(mailbox))
		w.nodes[0].publish(Channels, "c", "first")
		for pause, wantRoundTrips := range map[time.Duration]time.Duration{offsetWindow / 2: 1, 2 * offsetWindow: 2} {
			time.Sleep(pause)
			began := time.Now()
			receivers := w.nodes[0].publish(Channels, "c", "next")
			if got, want := time.Since(began), wantRoundTrips*2*memnet.Latency; got != want || receivers != 1 {
				t.Errorf("after %v, a message took %v to reach %d receivers, want %v and 1", pause, got, receivers, want)
			}
		}
	})
}
