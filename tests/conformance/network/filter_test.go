package network

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// rule makes the kernel drop packets. It does so at the receiver, because a sender's own filter would report an error.
type rule struct {
	from, to []*host
	only     string // A further condition, in the syntax of nftables.
}

// cut returns the rules that separate each group from the others, in both directions.
func cut(groups ...[]*host) (rules []rule) {
	for i, from := range groups {
		for _, to := range groups[:i] {
			rules = append(rules, rule{from: from, to: to}, rule{from: to, to: from})
		}
	}
	return rules
}

func lose(percent int) string { return fmt.Sprintf("numgen random mod 100 < %d", percent) }

// filter is a set of rules in force.
type filter map[*host][]string

// add puts further rules in force, and restarts the counters of their receivers.
func (f filter) add(rules ...rule) {
	for _, rule := range rules {
		var sources []string
		for _, from := range rule.from {
			sources = append(sources, from.subnet())
		}
		for _, to := range rule.to {
			f[to] = append(f[to], fmt.Sprintf("ip saddr { %s } %s counter drop", strings.Join(sources, ", "), rule.only))
		}
	}
	for to, lines := range f {
		to.Run("flush ruleset\ntable ip faults {\nchain input {\ntype filter hook input priority 0\n"+strings.Join(lines, "\n")+"\n}\n}\n", "nft", "-f", "-")
	}
}

var counter = regexp.MustCompile(`counter packets (\d+)`)

// dropped returns the kernel's count of dropped packets, or an error if a host with rules has dropped none.
func (f filter) dropped() (total int, err error) {
	for to, lines := range f {
		before := total
		for _, match := range counter.FindAllStringSubmatch(to.Run("", "nft", "list", "ruleset"), -1) {
			packets, _ := strconv.Atoi(match[1]) // It has only digits.
			total += packets
		}
		if total == before {
			return 0, fmt.Errorf("host %d has dropped no packet with %q", to.number, lines)
		}
	}
	return total, nil
}

func (f filter) heal() {
	for to := range f {
		to.Run("", "nft", "flush", "ruleset")
	}
	clear(f)
}
