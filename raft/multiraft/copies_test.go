package multiraft

import "testing"

// TestFollowed checks that Followed is true only while a recent caller of Applied still lacks the last entries.
func TestFollowed(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	w.mustPropose(2, "b")
	host := w.nodes[w.leader(2)].host
	if host.ForNode.Followed(2) || host.ForNode.Followed(3) {
		t.Error("Followed is true before any call of Applied")
	}
	entries, applied, err := host.Applied(2, 0, 0 /* term */, 1 /* bytesMax */)
	if err != nil || len(entries) != 1 {
		t.Fatalf("Applied returned entries %v, index %d and error %v, want one entry", entries, applied, err)
	}
	if !host.ForNode.Followed(2) {
		t.Error("Followed is false although the caller of Applied lacks the last entries")
	}
	if _, _, err := host.Applied(2, applied, 0 /* term */, 1 /* bytesMax */); err != nil || host.ForNode.Followed(2) {
		t.Errorf("Followed is true although the caller of Applied has all entries (%v)", err)
	}
	if _, _, err := host.Applied(2, 1, 0 /* term */, 1 /* bytesMax */); err != nil || !host.ForNode.Followed(2) {
		t.Errorf("Followed is false although another caller of Applied lacks the last entries (%v)", err)
	}
	w.run(FollowedFor)
	if host.ForNode.Followed(2) {
		t.Error("Followed is still true long after the last call of Applied")
	}
}
