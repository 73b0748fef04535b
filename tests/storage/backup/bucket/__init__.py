"""Tests of the stored side of continuous backup."""
