module milepost.test/kafka-go

go 1.27.0

replace milepost.test/tally => ../tally

require (
	github.com/segmentio/kafka-go v0.4.47
	milepost.test/tally v0.0.0
)

require (
	github.com/klauspost/compress v1.15.9 // indirect
	github.com/pierrec/lz4/v4 v4.1.15 // indirect
)
