package shardmap

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// With a shard for each slot, the shard is what CLUSTER KEYSLOT returns. 12739 is the check value of CRC-16/XMODEM.
func TestAShardIsARangeOfSlots(t *testing.T) {
	const slot = 12739
	key := []byte("123456789")
	inOtherDatabase := keyname.InDatabase(3, key)
	for _, name := range [][]byte{
		key, []byte("a{123456789}b{c}"), inOtherDatabase, keyname.Page(key, 7, 1), keyname.Page(inOtherDatabase, 7, 1),
		keyname.Remnant(key, 7), keyname.Receipt(inOtherDatabase, []byte("id")),
	} {
		for shards, want := range map[int]ShardID{16384: slot, 1024: slot / 16, 2: 1, 1: 0} {
			if got := (Sharding{Shards: shards, Hash: Slots}).Shard(name); got != want {
				t.Errorf("%q is in shard %d of %d, want %d", name, got, shards, want)
			}
		}
	}
	if got := (Sharding{Shards: 1024}).Shard(key); got != Shard(key, 1024) {
		t.Errorf("the default hash gives shard %d, want %d", got, Shard(key, 1024))
	}
}

func TestInvalidShardings(t *testing.T) {
	for s, isValid := range map[Sharding]bool{
		{16384, Slots}: true, {32768, Slots}: false, {32768, XXHash}: true, {3, Slots}: false, {0, Slots}: false, {16, Slots + 1}: false,
	} {
		if err := s.Check(); (err == nil) != isValid {
			t.Errorf("%+v: got %v, want valid: %v", s, err, isValid)
		}
	}
	if h, err := ParseHash("Slots"); h != Slots || err != nil {
		t.Errorf("got %v, %v, want slots", h, err)
	}
	if _, err := ParseHash("crc16"); err == nil {
		t.Error("an unknown hash was accepted")
	}
}

func TestTheOwnerOfAKeyFollowsTheHash(t *testing.T) {
	m := &Map{Hash: Slots, Shards: make([]Assignment, 16)}
	m.Shards[11].Group = 7
	// Redis Cluster puts "foo" into slot 12182 of 16384.
	if shard, owner := m.Owner([]byte("foo")); shard != 11 || owner.Group != 7 {
		t.Errorf("got shard %d of group %d, want shard 11 of group 7", shard, owner.Group)
	}
}
