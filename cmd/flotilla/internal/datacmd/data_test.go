package datacmd

import (
	"testing"

	"github.com/flotilla-kv/flotilla/client"
)

func TestTheJSONOfAnItemNamesAnyTypeButString(t *testing.T) {
	for itemType, want := range map[client.Type]string{client.TypeString: "", client.TypeHash: "hash"} {
		if got := toItemJSON(client.Item{Type: itemType}).Type; got != want {
			t.Errorf("got the type %q, want %q", got, want)
		}
	}
}

func TestTerminalText(t *testing.T) {
	for value, want := range map[string]string{
		"text":               "text",
		"lines\n\tof it\r\n": "lines\n\tof it\r\n",
		"\x1b[2J":            `"\x1b[2J"`,
		"over\rwritten":      `"over\rwritten"`,
		"\xff":               `"\xff"`,
	} {
		if got := terminalText([]byte(value)); got != want {
			t.Errorf("%q: got %q, want %q", value, got, want)
		}
	}
}
