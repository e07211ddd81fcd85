package topology

// drawLevel8 adds the commands of release 0.8.0. It may change until that is released.
func drawLevel8(h *history, c Command) Command {
	if len(h.state.Configs) == 0 {
		return c
	}
	switch h.intN(100) {
	case 0:
		return h.asOrder(MissingRights{Users: h.intN(2) == 0, Enforcement: h.intN(2) == 0})
	case 1:
		return h.asOrder(Set{Name: SettingKeyspaceEvents, Text: pick(h, []string{"", "AKE", "Ex", "?"})})
	}
	return c
}
