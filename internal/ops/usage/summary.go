package usage

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// Summary returns lines with the total of a report, and with how exact it is.
func (r Report) Summary() (lines []string) {
	total := fmt.Sprintf("%s, %s", phrase.Count(r.Total.Keys, "key"), bytesize.Text(r.Total.Bytes))
	if !r.Complete {
		total += " in the shards that answered"
	}
	switch {
	case !r.Complete && r.Total.Keys == 0:
		return []string{"The usage is unknown, because shards did not answer."}
	case r.Exact && r.Complete:
		lines = []string{total + ". Every key was read."}
	case r.Exact:
		lines = []string{total + "."}
	default:
		lines = []string{fmt.Sprintf("About %s (+/- %s, %s).", total, phrase.Count(r.Total.KeysMargin, "key"), bytesize.Text(r.Total.BytesMargin)),
			fmt.Sprintf("Estimated from %s. The truth is within the margins in 19 of 20 cases.", phrase.Count(r.KeysRead, "key"))}
	}
	lines = append(lines, "Bytes are those of names and values, in one replica and before compression.")
	if r.Restricted {
		lines = append(lines, "Only keys that you may read are counted.")
	}
	return lines
}
