package aof

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

func logOf(commands ...string) (data []byte) {
	for _, command := range commands {
		data = remote.AppendCommand(data, strings.Fields(command)...)
	}
	return data
}

func TestManifests(t *testing.T) {
	for text, want := range map[string]string{
		"# comment\nfile old seq 1 type h\nfile i seq 2 type i startoffset 0\nseq 2 type b file b\n": "[b i]",
		`file "a b\xc3\xa4" seq 1 type i`: "[a bä]",
		"":                                "lists no files",
		"file ../a seq 1 type b":          "malformed",
		"file .. seq 1 type b":            "malformed",
		"file a seq 1 type":               "malformed",
		"file a seq 1":                    "wrong type",
		"file a seq 1 type b\nfile b seq 2 type b": "wrong type",
		"file a seq 2 type i\nfile b seq 1 type i": "sequence number",
		"file a seq 1 type i\nfile a seq 2 type i": "twice",
		"file a seq 1 type b file b seq 1 type i":  "malformed",
	} {
		if got := fmt.Sprint(ParseManifest(text)); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}

func TestALogCutAtEachByte(t *testing.T) {
	var data []byte
	for _, unit := range [][]byte{
		[]byte("#TS:1700000000\r\n"), logOf("SELECT 3"), logOf("SET a #"), logOf("MULTI", "INCR b", "INCR c", "exec"),
	} {
		completeBytes := len(data)
		data = append(data, unit...)
		for cut := completeBytes; cut <= len(data); cut++ {
			if cut == len(data) {
				completeBytes = cut
			}
			if got, err := Walk(data[:cut], 0, func(*Command) error { return nil }); got != completeBytes || err != nil {
				t.Errorf("%q is complete up to %d, want %d: %v", data[:cut], got, completeBytes, err)
			}
		}
	}
}

func TestDamagedLogs(t *testing.T) {
	for _, data := range [][]byte{
		logOf("EXEC"), logOf("MULTI", "MULTI"), logOf("SELECT -1"), logOf("SELECT"), append(logOf("DEL a"), 0, 0),
	} {
		if _, err := Walk(data, 0, func(*Command) error { return nil }); err == nil {
			t.Errorf("%q was accepted", data)
		}
	}
}

func TestExpiries(t *testing.T) {
	tested := make(map[string]bool)
	// Each key has the wanted results of Expiry: the time in Unix milliseconds, and isRelative.
	for want, commands := range map[string][]string{
		"5000 false": {
			"set k v PXAT 5000", "set k ex ifeq px exat 5", "expireat k 5", "pexpireat k 5000 gt", "getex k exat 5",
			"hexpireat k 5 fields 1 f", "hpexpireat k 5000 fields 1 f", "hsetex k fields 1 ex 1 pxat 5000",
			"hgetex k fields 1 ex pxat 5000", "msetex 1 ex 1 nx pxat 5000", "restore k 5000 v replace absttl",
		},
		"0 true": {
			"set k v ex 1", "setex k 1 v", "psetex k 1 v", "expire k 1", "pexpire k 1", "hexpire k 1 fields 1 f",
			"hpexpire k 1 fields 1 f", "restore k 1 v",
		},
		"0 false": {"set ex 1", "restore k 0 v", "msetex 9 k v", "pexpireat k -1", "xdelex k ids 1 1", "set"},
	} {
		for _, command := range commands {
			c := Command{Args: bytes.Fields([]byte(command))}
			tested[string(c.Args[0])] = true
			if got := fmt.Sprint(c.Expiry()); got != want {
				t.Errorf("%s: got %s, want %s", command, got, want)
			}
		}
	}
	for _, e := range catalog.All() {
		mayExpire := strings.Contains(e.Name, "expire") || strings.HasSuffix(e.Name, "ex")
		if mayExpire && e.Runs && e.Has("write") && !tested[e.Name] && !strings.HasSuffix(e.Name, "bylex") {
			t.Errorf("%s may set an expiry: add it to Command.Expiry and to this test", e.Name)
		}
	}
}
