package virtual

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

func TestRoundTripsOfReadsOfSeveralGroups(t *testing.T) { checkRoundTrips(t, snapshotTrips) }

// snapshotTrips has reads of several groups. The check takes one round trip with near leaders, and two with far ones.
// A fetch takes one more, unless it is stale.
var snapshotTrips = []tripRow{
	{"MGET, two groups", 1, 2, given("MSET $a 1 $b 2; MGET $a $b", func(l *tripLab) {
		l.send("MGET $a $b")
	})},
	{"MGET, two groups, after a pause", 2, 3, func(l *tripLab) {
		time.Sleep(3 * time.Second)
		l.begin()
		l.send("MGET $a $b")
	}},
	{"MGET, two groups, after a write", 2, 3, given("MGET $a $b", func(l *tripLab) {
		l.send("SET $a 1")
		l.began = time.Now()
		l.send("MGET $a $b")
	})},
	{"MGET, two groups, 10 ms after a write", 2, 3, given("MGET $a $b", func(l *tripLab) {
		l.send("SET $a 1")
		time.Sleep(10 * time.Millisecond)
		l.began = time.Now()
		l.send("MGET $a $b")
	})},
	{"MSET and MGET, two groups", 4, 7, given("MGET $a $b", sends("MSET $a 1 $b 2", "MGET $a $b"))},
	{"Txn.Commit, gets in two groups", 1, 3, func(l *tripLab) { l.readTwice(l.kv) }},
	{"Txn.Commit, gets in two groups, PreferZone", 1, 2, func(l *tripLab) { l.readTwice(l.zoned) }},
}

// readTwice reads the row's two keys twice. The first time does not count.
func (l *tripLab) readTwice(kv *client.Client) {
	for range 2 {
		l.begin()
		l.ok(kv.Txn().Then(client.GetOp(l.a), client.GetOp(l.b)).Commit(l.ctx))
	}
}
