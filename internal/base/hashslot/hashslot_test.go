package hashslot

import "testing"

func TestSlotsAsInRedisCluster(t *testing.T) {
	for key, want := range map[string]int{"123456789": 0x31c3, "foo": 12182, "{foo}.bar": 12182, "a{foo}{b}": 12182, "": 0, "somekey": 11058} {
		if got := Slot([]byte(key)); got != want {
			t.Errorf("%q is in slot %d, want %d", key, got, want)
		}
	}
	if Slot([]byte("{}foo")) == Slot([]byte("{}bar")) {
		t.Error("keys with the empty tag {} share a slot, but the whole key must be hashed")
	}
}
