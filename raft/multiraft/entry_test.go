package multiraft

import (
	"bytes"
	"errors"
	"testing"

	"pgregory.net/rapid"
)

func TestCommandEntriesRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		commands := rapid.SliceOf(rapid.SliceOfN(rapid.Byte(), 0, 300)).Draw(t, "commands")
		stamp := rapid.Int64().Draw(t, "stamp")
		var proposals []proposal
		for _, c := range commands {
			proposals = append(proposals, proposal{command: c})
		}
		data := encodeCommands(stamp, proposals)
		prefix := [][]byte{{1}}
		gotStamp, got, err := decodeCommands(data, prefix)
		if err != nil || gotStamp != stamp || len(got) != len(commands)+1 {
			t.Fatalf("stamp %d was decoded as %d, and %d commands as %d; error: %v", stamp, gotStamp, len(commands), len(got)-1, err)
		}
		for i := range commands {
			if !bytes.Equal(got[i+1], commands[i]) {
				t.Fatalf("command %d: %x was decoded as %x", i, commands[i], got[i+1])
			}
		}
	})
}

func TestADamagedEntryIsRefused(t *testing.T) {
	intact := encodeCommands(7, []proposal{{command: []byte("one")}, {command: []byte("two")}})
	for n := range len(intact) {
		if _, _, err := decodeCommands(intact[:n], nil); !errors.Is(err, errEntry) {
			t.Errorf("decoding the first %d of %d bytes returned %v, want errEntry", n, len(intact), err)
		}
	}
	for name, data := range map[string][]byte{
		"a byte too many":   append(bytes.Clone(intact), 0),
		"unknown version":   append([]byte{2}, intact[1:]...),
		"impossible count":  append(bytes.Clone(intact[:9]), 0xff, 0xff, 0xff, 0x7f),
		"impossible length": append(bytes.Clone(intact[:9]), 1, 0xff, 0xff, 0xff, 0x7f),
	} {
		if _, _, err := decodeCommands(data, nil); !errors.Is(err, errEntry) {
			t.Errorf("%s: decoding returned %v, want errEntry", name, err)
		}
	}
}

func FuzzDecodeCommands(f *testing.F) {
	f.Add(encodeCommands(1, []proposal{{command: []byte("x")}}))
	f.Fuzz(func(t *testing.T, data []byte) { _, _, _ = decodeCommands(data, nil) })
}
