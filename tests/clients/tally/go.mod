module milepost.test/tally

go 1.27.0
