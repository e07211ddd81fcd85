package commands

import (
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

const stoppedClockMillis = 1_800_000_000_000

// newLocalWithStoppedClock returns a database whose clock moves only when the test sets it.
func newLocalWithStoppedClock() *localDB {
	l := newLocal()
	l.now = stoppedClockMillis
	return l
}

// replay runs lines of the form "command => reply". In the reply, spaces stand for line ends. Words that begin
// with 0x are hexadecimal.
func (l *localDB) replay(t *testing.T, script string) {
	t.Helper()
	for line := range strings.Lines(script) {
		command, want, ok := strings.Cut(line, " => ")
		if !ok {
			continue
		}
		args := words(command)
		for i := range args {
			args[i] = unhex(args[i])
		}
		want = strings.TrimSpace(want)
		if strings.HasPrefix(want, "0x") {
			want = fmt.Sprintf("$%d %s", len(unhex(want)), unhex(want))
		}
		if got := strings.TrimRight(strings.ReplaceAll(l.do(args...), "\r\n", " "), " "); got != want {
			t.Errorf("%.100s\n got %q\nwant %q", strings.TrimSpace(command), got, want)
		}
	}
}

func unhex(word string) string {
	if digits, ok := strings.CutPrefix(word, "0x"); ok {
		b, _ := hex.DecodeString(digits)
		return string(b)
	}
	return word
}

func readTestdata(t *testing.T, name string) string {
	script, err := os.ReadFile("testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(script)
}

// The replies are recorded, because CI runs Redis 7.0, which lacks these commands.
func TestHashExpiryAsRecorded(t *testing.T) {
	newLocalWithStoppedClock().replay(t, readTestdata(t, "hashexpiry.txt"))
	useSmallPages(t)
	newLocalWithStoppedClock().replay(t, readTestdata(t, "hashexpiry.txt"))
}

func TestDamagedDumpsOfFieldsThatExpire(t *testing.T) {
	local := newLocalWithStoppedClock()
	for _, word := range strings.Fields(readTestdata(t, "hashexpiry.txt")) {
		if !strings.HasPrefix(word, "0x") {
			continue
		}
		value := []byte(unhex(word))
		value = value[:len(value)-10]
		for i := range value {
			if got := local.do("restore", "d", "0", withChecksum(value[:i]), "replace"); got[0] != '-' {
				t.Errorf("RESTORE accepts the first %d bytes of %s", i, word)
			}
			for _, b := range []byte{0, 1, 0x7f, 0x80, 0x81, 0xc3, 0xff} {
				local.do("restore", "d", "0", withChecksum(slices.Concat(value[:i], []byte{b}, value[i+1:])), "replace")
				local.do("dump", "d")
			}
		}
	}
}

// A hash disappears when its last field expires, even before a sweep has run.
func TestAHashWithOnlyExpiredFieldsIsAbsent(t *testing.T) {
	for _, script := range []string{
		"exists h => :0\n type h => +none\n ttl h => :-2\n dump h => $-1\n object encoding h => $-1\n keys * => *0",
		"hlen h => :0\n hgetall h => *0\n hscan h 0 => *2 $1 0 *0\n hrandfield h -2 => *0\n httl h fields 1 a => *1 :-2",
		"del h => :0\n expire h 5 => :0\n copy h g => :0\n move h 1 => :0\n rename h g => -ERR no such key",
		"hset h a 2 => :1\n ttl h => :-1\n httl h fields 2 a b => *2 :-1 :-2",
		"hsetex h xx fields 1 a 2 => :0\n hincrby h a 5 => :5\n ttl h => :-1",
		"get h => $-1\n rpush h a => :1\n ttl h => :-1\n hsweep h => +OK\n llen h => :1",
		"set s v => +OK\n renamenx s h => :1\n get h => $1 v",
	} {
		local := newLocalWithStoppedClock()
		local.replay(t, "hsetex h px 10 fields 2 a 1 b 1 => :1\n expire h 100 => :1")
		local.now += 10
		local.replay(t, script)
	}
}

// A hash with a very long name cannot have expiring fields. Commands that would give it such fields must fail, instead
// of dropping the expiries.
func TestFieldsDoNotLoseTheirExpiry(t *testing.T) {
	const refusal = " => -" + reply.UnsupportedPrefix + "the name of the hash is too long for fields that expire\n"
	local := newLocalWithStoppedClock()
	local.replay(t, "hsetex h px 10 fields 1 a 1 => :1\n hset h b 2 => :1")
	_, dump, _ := strings.Cut(strings.TrimSuffix(local.do("dump", "h"), "\r\n"), "\r\n")
	names := strings.NewReplacer("LONG", strings.Repeat("x", 32_000), "ALMOST", strings.Repeat("x", 31_999), "DUMP", "0x"+hex.EncodeToString([]byte(dump)))
	local.replay(t, names.Replace("copy h LONG"+refusal+"rename h LONG"+refusal+"renamenx h LONG"+refusal+"restore LONG 0 DUMP"+refusal+
		"hsetex LONG ex 1 fields 1 a 1"+refusal+"exists LONG => :0\n copy h ALMOST => :1\n move ALMOST 1"+refusal+"hlen ALMOST => :2"))
	local.now += 10
	local.replay(t, names.Replace("rename h LONG => +OK\n hgetall LONG => *2 $1 b $1 2\n hexpire LONG 1 fields 1 b"+refusal+"hexpire LONG 0 fields 1 b => *1 :2"))
}

// A sweep must stay within the limits of a program, or every retry of it would fail too.
func TestSweepsAreBounded(t *testing.T) {
	for _, test := range []struct{ fields, valueBytes, wantSweeps int }{
		{fields: 2*sweepFieldsMax + 1, valueBytes: 1, wantSweeps: 3},
		{fields: 60, valueBytes: 100 << 10, wantSweeps: 2},
	} {
		local := newLocalWithStoppedClock()
		args := []string{"hsetex", "h", "px", "10", "fields", strconv.Itoa(test.fields)}
		for i := range test.fields {
			args = append(args, strconv.Itoa(i), strings.Repeat("v", test.valueBytes))
		}
		local.do(args...)
		local.do("hset", "h", "stays", "1")
		local.now += 10
		sweeps := 0
		for ; local.stored["h"].Kind&keyspace.FlagTimed != 0 && sweeps < 10; sweeps++ {
			local.do(catalog.Sweep, "h")
		}
		if size := keyspace.New(local, local.now).Key([]byte("h")).Size(); sweeps != test.wantSweeps || size > 100 {
			t.Errorf("%+v: %d bytes are left after %d sweeps, want at most 100 bytes and the given number of sweeps", test, size, sweeps)
		}
	}
}

func TestRandomFieldsAreFairAmongExpiredOnes(t *testing.T) {
	local := newLocalWithStoppedClock()
	// The first 36 fields expire after 10 ms, and the last 4 after 11 ms.
	for i := range 40 {
		local.do("hsetex", "h", "px", strconv.Itoa(10+i/36), "fields", "1", strconv.Itoa(i), "v")
	}
	local.now += 10
	timesDrawn := make(map[string]int)
	for range 1000 {
		timesDrawn[local.do("hrandfield", "h")]++
	}
	if counts := slices.Sorted(maps.Values(timesDrawn)); len(counts) != 4 || counts[0] < 200 {
		t.Errorf("the fields were drawn %v times, want each of the 4 unexpired ones at least 200 times", timesDrawn)
	}
}
