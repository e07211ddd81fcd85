package topology

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// ZonePauseMax is the longest pause between two nodes of a rolling restart that introduces zones. All replicas must
// use the same value.
const ZonePauseMax = time.Hour

// ZonesArriving reports whether a node that had no zone has restarted with one within ZonePauseMax.
func (s *State) ZonesArriving(now time.Time) bool {
	if !s.Has(protocol.Level7) {
		return zoneArrivalInEvents(s.Events, now) != 0
	}
	return s.zonesArriveUntil != 0 && now.UnixMilli() < s.zonesArriveUntil
}

// zoneArrivalInEvents stands in for State.zonesArriveUntil below feature level 7. It returns 0 if the event is older than
// ZonePauseMax, or no longer stored.
func zoneArrivalInEvents(events []Event, now time.Time) int64 {
	for _, e := range slices.Backward(events) {
		if now.Sub(time.UnixMilli(e.Time)) >= ZonePauseMax {
			break
		}
		if storedtext.GivesFirstZone(e.Kind, e.Reason) {
			return e.Time + ZonePauseMax.Milliseconds()
		}
	}
	return 0
}

// setZoneArrival sets State.zonesArriveUntil, but never further ahead than ZonePauseMax.
func setZoneArrival(d *draft, until int64) {
	if until = min(until, d.Time+ZonePauseMax.Milliseconds()); until != d.zonesArriveUntil && d.Has(protocol.Level7) {
		d.zonesArriveUntil = until
		d.touched[recordKey{kind: recordZoneArrival}] = true
	}
}
