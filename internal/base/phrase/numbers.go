package phrase

import (
	"regexp"
	"strconv"
	"strings"
)

var (
	beforeNode = regexp.MustCompile(`(\b[Nn]ode |%d@)$`)
	// beforeOtherNumber precedes a number that is not a count by itself, as in "shard 1 moves" or "0 of 1 replicas".
	beforeOtherNumber = regexp.MustCompile(`(\b(node|group|shard|replica|move|config|decision|operation|to)|%d of) $`)
	// afterCount matches a plural, and perhaps its verb.
	afterCount = regexp.MustCompile(`^ (replicas|shards|groups|nodes|copies|cores|moves|operations|users|keys|records|requests|members)\b` +
		`(?: (are|have|go|stay|move|keep|wait|take|need)\b)?`)
)

// showNumber shows a number that stands between two parts of a format. The result also replaces some bytes of the second
// part.
func (names Names) showNumber(before, number, after string) (shown string, replacedBytes int) {
	const contextBytes = 16 // This is more than the patterns need, and keeps long formats cheap.
	before = before[max(0, len(before)-contextBytes):]
	if beforeNode.MatchString(before) {
		return names.showNode(before, number, after), 0
	}
	words := afterCount.FindStringSubmatch(after)
	if number != "1" || words == nil || beforeOtherNumber.MatchString(before) {
		return number, 0
	}
	shown = "1 " + singular(words[1])
	if verb := words[2]; verb != "" {
		shown += " " + thirdPerson(verb)
	}
	return shown, len(words[0])
}

func (names Names) showNode(before, number, after string) string {
	id, err := strconv.ParseUint(number, 10, 64)
	if err != nil || names == nil {
		return number
	}
	switch name := names(id); {
	case name == "":
		return number
	case strings.HasSuffix(before, "@"):
		return name
	case strings.HasPrefix(after, " (%s)"): // The format has the name already.
		return number
	default:
		return number + " (" + name + ")"
	}
}

func singular(noun string) string {
	if noun == "copies" {
		return "copy"
	}
	return strings.TrimSuffix(noun, "s")
}

func thirdPerson(verb string) string {
	switch verb {
	case "are":
		return "is"
	case "have":
		return "has"
	case "go":
		return "goes"
	}
	return verb + "s"
}
