package syntax

import (
	"fmt"
	"testing"
)

func TestParseInt(t *testing.T) {
	for input, want := range map[string]string{
		"0": "0", "1": "1", "-1": "-1", "9223372036854775807": "9223372036854775807", "-9223372036854775808": "-9223372036854775808",
		"9223372036854775808": "no", "-9223372036854775809": "no", "99999999999999999999": "no", "": "no", "-": "no", "-0": "no",
		"+1": "no", "01": "no", " 1": "no", "1 ": "no", "1.0": "no", "0x1": "no", "00": "no", "-01": "no",
	} {
		n, ok := ParseInt([]byte(input))
		got := "no"
		if ok {
			got = fmt.Sprint(n)
		}
		if got != want {
			t.Errorf("ParseInt(%q) = %s, want %s", input, got, want)
		}
	}
}
