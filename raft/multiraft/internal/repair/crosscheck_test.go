package repair

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// recordsOf returns a record for each letter. A capital letter is the same key with another value.
func recordsOf(letters string) (records []Record) {
	for _, letter := range strings.Split(letters, "") {
		records = append(records, Record{Key: key(strings.ToLower(letter)), Value: key(letter)})
	}
	return records
}

// crossCheck compares a replica that has the given records with a piece that has the records a to p. The replica
// cannot read the damaged range, and reports the key resume there. The result names the start of each read.
func crossCheck(own string, damaged *statestore.KeyRange, resume string) string {
	check := NewCrossCheck(span("a", ""), Piece{Records: recordsOf("abcdefghijklmnop"), Next: key("q")})
	reads := ""
	for {
		keys := check.Keys()
		reads += string(keys.Lo)
		var piece Piece
		if damaged != nil && string(keys.Lo) < string(damaged.Hi) {
			keys.Hi = key(max(string(damaged.Lo), string(keys.Lo)))
			piece = Piece{Status: PieceUnreadable, Next: keys.Hi, Resume: key(resume)}
		}
		records := recordsOf(own)
		piece.Digest = DigestOf(records[countBefore(records, keys.Lo):countBefore(records, keys.Hi)])
		if agreement, isDone := check.Step(piece); isDone {
			names := map[Agreement]string{Abstains: "abstains", Confirms: "confirms", Contradicts: "contradicts"}
			return fmt.Sprintf("%s, reads from %s", names[agreement], reads)
		}
	}
}

func TestCrossCheck(t *testing.T) {
	damage := func(lo, hi string) *statestore.KeyRange { return new(span(lo, hi)) }
	checkRows(t, []row{
		{"equal records", crossCheck("abcdefghijklmnop", nil, ""), "confirms, reads from a"},
		{"a record after the piece", crossCheck("abcdefghijklmnopq", nil, ""), "confirms, reads from a"},
		{"another value", crossCheck("abcdEfghijklmnop", nil, ""), "contradicts, reads from a"},
		{"a missing record", crossCheck("abcdfghijklmnop", nil, ""), "contradicts, reads from a"},
		{"the steps over damage double", crossCheck("abcdefghijklmnop", damage("c", "h"), ""), "abstains, reads from adfj"},
		{"a known end shortens a step", crossCheck("abcdefghijklmnop", damage("c", "h"), "h"), "abstains, reads from adfh"},
		{"another value before the damage", crossCheck("aBcdefghijklmnop", damage("c", "d"), ""), "contradicts, reads from a"},
		{"another value after the damage", crossCheck("abcdefghijklmnoP", damage("c", "d"), ""), "contradicts, reads from ad"},
		{"damage through the end", crossCheck("abcdefghijklmnoP", damage("n", "z"), ""), "abstains, reads from ao"},
	})
}

func TestResumeAfter(t *testing.T) {
	resume := func(failedKey string) string {
		return string(ResumeAfter(key(failedKey), []statestore.KeyRange{span("b", "d\x00"), span("k", "m")}))
	}
	checkRows(t, []row{
		{"the last key of the range may be readable", resume("b"), "d"},
		{"it was not", resume("d"), "d\x00"},
		{"a later range", resume("k"), "m"},
		{"unknown damage", resume("x"), ""},
	})
}
