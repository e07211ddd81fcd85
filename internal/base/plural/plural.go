// Package plural corrects phrases such as "1 replicas" in a text for people.
//
// The reasons of events and configs are stored in the config group's log, where every release must write the same
// bytes. So they are corrected when they are shown, and with them all other texts that take the same way.
package plural

import (
	"regexp"
	"strings"
)

// phrase matches a quoted string, which must stay as it is, or else the count 1 with a plural and perhaps a verb. Its
// groups are what precedes the count, the noun and the verb.
var phrase = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|(?:^|((?:\d+ of|\w*) )|\()1 ` +
	`(replicas|shards|groups|nodes|copies|cores|moves|operations|users|keys|records|requests|members)\b` +
	`(?: (are|have|go|stay|move|keep|wait|take|need)\b)?`)

// Mend puts the noun after the count 1 into the singular, together with the verb that follows it.
func Mend(text string) string {
	if !strings.Contains(text, "1 ") {
		return text
	}
	return phrase.ReplaceAllStringFunc(text, func(match string) string {
		groups := phrase.FindStringSubmatch(match)
		before, noun, verb := groups[1], groups[2], groups[3]
		if noun == "" || !precedesCount(before) {
			return match
		}
		mended := match[:strings.LastIndex(match, "1 ")] + "1 " + singular(noun)
		if verb != "" {
			mended += " " + thirdPerson(verb)
		}
		return mended
	})
}

// precedesCount reports whether a 1 after this text is a count by itself. It is not in "shard 1 moves", or in
// "0 of 1 replicas".
func precedesCount(text string) bool {
	switch strings.TrimSpace(text) {
	case "node", "group", "shard", "replica", "move", "config", "decision", "operation", "to":
		return false
	}
	return !strings.HasSuffix(text, " of ")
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
