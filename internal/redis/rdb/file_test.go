package rdb_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// serverFiles returns the RDB files that real servers saved after running testdata/commands.txt.
func serverFiles(t testing.TB) map[string][]byte {
	t.Helper()
	files := make(map[string][]byte)
	for _, name := range []string{"redis-7.0", "redis-8.8", "valkey-9.1"} {
		data, err := os.ReadFile(filepath.Join("testdata", name+".rdb"))
		if err != nil {
			t.Fatal(err)
		}
		files[name] = data
	}
	return files
}

// withoutChecksum appends the zero checksum that a server writes if checksums are disabled.
func withoutChecksum(body string) []byte { return append([]byte(body), make([]byte, 8)...) }

// describeKeys returns a description of each key in a file, sorted by name. It has the key's name, database, expiry,
// kind, items, scores and field expiries. For a stream, the numbers of entries and of pending entries follow.
func describeKeys(data []byte) (keys []string, extras rdb.Extras, err error) {
	f, err := rdb.OpenFile(data)
	if err != nil {
		return nil, extras, err
	}
	extras, err = f.Walk(func(k *rdb.Key) error {
		v := k.Value
		if v.Kind == keyspace.KindSet {
			slices.SortFunc(v.Items, bytes.Compare)
		}
		text := fmt.Sprintf("%s %d %d %v %.5s %v %v", k.Name, k.Database, k.Expires, v.Kind, v.Items, v.Scores,
			v.Expiries)
		if v.Stream != nil {
			text += fmt.Sprint(" ", len(v.Stream.Entries), len(v.Stream.Groups[0].Pending))
		}
		if k.Refusal != "" {
			text = fmt.Sprintf("%s: %s", k.Name, k.Refusal)
		}
		keys = append(keys, text)
		return nil
	})
	slices.Sort(keys)
	return keys, extras, err
}

func TestFilesOfRealServers(t *testing.T) {
	for name, data := range serverFiles(t) {
		keys, extras, err := describeKeys(data)
		if err != nil || !slices.Equal(extras.Libraries, []string{"#!lua name=library"}) {
			t.Fatalf("%s: got the extras %+v and the error %v, want one library", name, extras, err)
		}
		// The hash is checked separately, because the order of its fields differs between servers.
		const hashIndex = 1
		if name != "redis-7.0" && !strings.Contains(keys[hashIndex], "4102444800000") {
			t.Errorf("%s: the field does not expire: %s", name, keys[hashIndex])
		}
		want := []string{
			"compressed 0 0 string [aaaaa] [] []", keys[hashIndex], "integers 0 0 set [1 2 3] [] []",
			"list 0 0 list [a 1 b] [] []", "number 0 4102444800000 string [12345] [] []",
			"other 3 0 string [datab] [] []",
			"set 0 0 set [a b] [] []", "stream 0 0 stream [] [] [] 2 1", "string 0 0 string [text] [] []",
			"zset 0 0 zset [a b] [1.5 2] []",
		}
		if !slices.Equal(keys, want) {
			t.Errorf("%s: got the keys\n%s\nwant\n%s", name, strings.Join(keys, "\n"), strings.Join(want, "\n"))
		}
	}
}

func TestNoDamageGoesUnnoticed(t *testing.T) {
	for name, data := range serverFiles(t) {
		for offset := range data {
			flipped := slices.Clone(data)
			flipped[offset] ^= 0x10
			truncated := withoutChecksum(string(data[:min(offset, len(data)-9)]))
			for damage, damaged := range map[string][]byte{"cut": data[:offset], "flipped": flipped,
				"cut without a sum": truncated} {
				_, _, err := describeKeys(damaged)
				isOtherError := offset > 6 && !errors.Is(err, rdb.ErrDamaged)
				if err == nil || isOtherError {
					t.Fatalf("%s, %s at byte %d: got %v, want an error about damage", name, damage, offset, err)
				}
			}
		}
	}
}

// moduleID is the ID of the module type ReJSON-RL, encoded as a 64-bit length. moduleData has one value of
// each kind.
const (
	moduleID   = "\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03"
	moduleData = "\x01\x05\x02\x05\x03abcd\x04abcdefgh\x05\x02ab\x00"
)

func TestWhatCannotBeStoredIsNamed(t *testing.T) {
	const id = "\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01"
	// nacked is an empty stream with one group. The command XNACK has left the group with a pending entry that has no
	// consumer.
	const nacked = "\x1b\x01x\x00\x00\x01\x01\x00\x00\x00\x00\x01" +
		"\x01\x01g\x01\x01\x01\x01" + id + "\x00\x00\x00\x00\x00\x00\x00\x00\x01\x00\x01" + id +
		"\x00\x00\x00\x00\x00"
	keys, extras, err := describeKeys(withoutChecksum("REDIS0014\xfa\x0erepl-stream-db\xc0\x07\xf7" + moduleID + moduleData +
		"\x07\x01m" + moduleID + moduleData + nacked + "\x01\x05empty\x00\xfd\x01\x00\x00\x00\x00\x01z\x01v\xff"))
	want := []string{
		"m: it has the type ReJSON-RL of a module",
		"x: the stream has pending entries without a consumer: claim or acknowledge them",
		"z 0 1000 string [v] [] []",
	}
	if err != nil || !slices.Equal(keys, want) || !slices.Equal(extras.Modules, []string{"ReJSON-RL"}) || extras.Database != 7 {
		t.Errorf("got the keys %q, the extras %+v and the error %v; want %q, one module and database 7", keys, extras, err, want)
	}
	for body, want := range map[string]string{
		"REDIS0014\x63\x01k\xff": `the key "k" of database 0 has a value of type 99`,
		"VALKEY080\x18\x01k\xff": "type 24",
		"REDIS0004\xff":          "too old",
		"REDIS0009\x00\x00\x00":  "no end mark",
		"REDIS0009\xff\xff":      "damaged",
		"*3\r\n$3\r\nSET\r\n":    "not an RDB file",
	} {
		if _, _, err := describeKeys(withoutChecksum(body)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", body, err, want)
		}
	}
}

// TestTheDatabaseOfTheStream checks the parsing of repl-stream-db. A wrong value would send replicated writes
// to the wrong database.
func TestTheDatabaseOfTheStream(t *testing.T) {
	database := func(text string) (uint64, error) {
		_, extras, err := describeKeys(withoutChecksum(fmt.Sprintf("REDIS0010\xfa\x0erepl-stream-db%c%s\xff", len(text), text)))
		return extras.Database, err
	}
	for text, want := range map[string]uint64{"-1": 0, "0": 0, "15": 15, "2147483647": 1<<31 - 1} {
		if got, err := database(text); got != want || err != nil {
			t.Errorf("%q: got the database %d and the error %v, want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "x", "3x", " 3", "+3", "03", "-0", "-2", "2147483648"} {
		if got, err := database(text); err == nil || !strings.Contains(err.Error(), "repl-stream-db is") {
			t.Errorf("%q: got the database %d and the error %v, want an error about repl-stream-db", text, got, err)
		}
	}
}

// FuzzFile reads files that have no checksum. Each accepted value must convert to records and survive Encode.
func FuzzFile(f *testing.F) {
	for _, data := range serverFiles(f) {
		f.Add(data[:len(data)-8])
	}
	f.Add([]byte("REDIS0012\xf4\x01\x01\x01\xf7" + moduleID + moduleData +
		"\x07\x01m" + moduleID + moduleData + "\xff"))
	f.Fuzz(func(t *testing.T, body []byte) {
		file, err := rdb.OpenFile(withoutChecksum(string(body)))
		if err != nil {
			return
		}
		end := int64(0)
		file.Walk(func(k *rdb.Key) error {
			if k.End <= end || k.End > int64(len(body)) {
				t.Fatalf("a key ends at byte %d, after one at %d", k.End, end)
			}
			end = k.End
			if k.Refusal != "" {
				return nil
			}
			if _, fault := rdb.Decode(rdb.Encode(k.Value), rdb.Limits{Bytes: 1 << 30}); fault != "" {
				t.Errorf("%+v cannot be decoded after it was encoded: %s", k.Value, fault)
			}
			if records, err := commands.ToRecords([]byte("k"), k.Value, 0 /* expires */, -1 /* now */); len(records) == 0 {
				t.Errorf("%+v has no records: %v", k.Value, err)
			}
			return nil
		})
	})
}
