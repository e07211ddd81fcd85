package node

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// withValidText returns the options with valid UTF-8 in each text that the node sends to others. Protocol Buffers
// refuse other bytes, so one such name would keep the whole shard map from being sent. Paths and passwords keep their
// bytes.
func withValidText(o Options) (Options, error) {
	for _, addr := range append([]string{o.Advertise, o.EtcdAdvertise}, o.Join...) {
		if !utf8.ValidString(addr) {
			return o, fmt.Errorf("the address %q is not UTF-8 text", addr)
		}
	}
	if name, zone := asStored(o.Name), asStored(o.Zone); name != o.Name || zone != o.Zone {
		o.Name, o.Zone = name, zone
		o.Logger.Warn("the name or the zone is not UTF-8: write them in UTF-8 as shown here", "name", name, "zone", zone)
	}
	// Trimming would change the zone of a node that has run like this, and make the planner move replicas.
	if o.Zone != strings.TrimSpace(o.Zone) || strings.ContainsFunc(o.Zone, func(r rune) bool { return !unicode.IsPrint(r) }) {
		o.Logger.Warn("the zone has invisible characters, so it differs from a zone that looks the same: correct --zone", "zone", o.Zone)
	}
	return o, nil
}

// asStored returns a name or a zone as releases from 0.6.0 on have stored it: each byte that is not part of a UTF-8
// character stands for that character of Latin-1. If this changed, such a node could not open its directory.
func asStored(text string) string {
	var b strings.Builder
	for i, r := range text {
		if r == utf8.RuneError && !strings.HasPrefix(text[i:], "\ufffd") {
			r = rune(text[i])
		}
		b.WriteRune(r)
	}
	return b.String()
}

// isStoredAs reports whether a node's name matches the one in its identity. Releases up to 0.5.0 have stored a
// replacement character for each byte that was not UTF-8.
func isStoredAs(name, stored string) bool {
	return slices.EqualFunc([]rune(name), []rune(stored), func(given, kept rune) bool {
		return given == kept || (kept == utf8.RuneError && given >= utf8.RuneSelf && given <= unicode.MaxLatin1)
	})
}
