package node

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/flotilla-kv/flotilla/internal/base/textfile"
)

// withValidText returns the options with valid UTF-8 in each text that the node sends to others. Protocol Buffers
// refuse other bytes, so one such name would keep the whole shard map from being sent. It logs each change. Paths and
// passwords keep their bytes.
func withValidText(o Options) Options {
	convert := func(option string, text *string) {
		if !utf8.ValidString(*text) {
			*text = textfile.ToUTF8(*text)
			o.Logger.Warn("an option is not UTF-8, so it is read as Latin-1", "option", option, "read_as", *text)
		}
	}
	convert("name", &o.Name)
	convert("zone", &o.Zone)
	convert("advertise", &o.Advertise)
	convert("etcd-advertise", &o.EtcdAdvertise)
	o.Join = slices.Clone(o.Join)
	for i := range o.Join {
		convert("join", &o.Join[i])
	}
	// Trimming would change the zone of a node that has run like this, and make the planner move replicas.
	if o.Zone != strings.TrimSpace(o.Zone) || strings.ContainsFunc(o.Zone, func(r rune) bool { return !unicode.IsPrint(r) }) {
		o.Logger.Warn("the zone has invisible characters, so it differs from a zone that looks the same: correct --zone", "zone", o.Zone)
	}
	return o
}

// isStoredAs reports whether a node's name matches the one in its identity. Releases up to 0.5.0 have stored a
// replacement character for each byte that was not UTF-8.
func isStoredAs(name, stored string) bool {
	return slices.EqualFunc([]rune(name), []rune(stored), func(given, kept rune) bool {
		return given == kept || (kept == utf8.RuneError && given >= utf8.RuneSelf && given <= unicode.MaxLatin1)
	})
}
