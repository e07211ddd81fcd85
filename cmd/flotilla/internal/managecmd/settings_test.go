package managecmd

import (
	"fmt"
	"strings"
	"testing"
)

func TestAnEarlierReleaseRefusesALaterSetting(t *testing.T) {
	for name, want := range map[string]string{
		"verify-every":           "need feature level 5",
		"copy-min-rate":          "copy-min-rate needs feature level 8",
		"notify-keyspace-events": "notify-keyspace-events needs feature level 8",
		"copy-min":               "the settings are",
	} {
		refusal := fmt.Errorf("there is no setting %q; the settings are replicas, groups", name)
		if got := explainUnknownSetting(refusal, name).Error(); !strings.Contains(got, want) {
			t.Errorf("%s is refused with %q, want %q", name, got, want)
		}
	}
}
