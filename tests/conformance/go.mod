module quorate/conformance

go 1.26.0
